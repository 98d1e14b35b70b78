package runner

import (
	"fmt"
	"reflect"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// ForTank lists the types of steps that every backend's Tank.Do must handle or declare unsupported. A few optional
// types, such as node-join, also go to Tank.Do. The Runner implements all other steps itself, through the Kubernetes
// API and the other methods of Tank.
var ForTank = []lang.Step{
	lang.Nodes{}, lang.External{}, lang.Network{}, lang.Endpoints{},
	lang.Pod{}, lang.PodStart{}, lang.PodStop{}, lang.PodReady{}, lang.PodTerminate{}, lang.CNI{},
	lang.Settle{}, lang.Advance{}, lang.StepEvents{}, lang.Mark{},
	lang.Agent{}, lang.OVS{}, lang.NodeDown{}, lang.NodeUp{}, lang.Partition{}, lang.Heal{}, lang.Loss{}, lang.Clock{},
	lang.Watch{}, lang.Fail{}, lang.Host{}, lang.Encryption{},
}

// optional lists the types of steps that a backend's Tank.Do may omit. An omitted type counts as unsupported. These
// types cannot be added to the mandatory list ForTank, because that would break existing backends.
var optional = []lang.Step{
	lang.NodeJoin{}, lang.NodeRemove{}, lang.NodeChange{}, lang.APIRestore{}, lang.ConntrackFill{}, lang.NodeSetting{},
	lang.Protocol{},
}

// UnableError is the error of a step that the backend cannot do.
type UnableError struct{ Command, Why string }

func (e *UnableError) Error() string { return e.Command + ": " + e.Why }

// Steps is a backend's dispatch table. It maps each type of step to a handler, or to the reason why the backend does
// not support that type. T is the backend's Tank type.
type Steps[T any] map[reflect.Type]Deed[T]

// Deed is an entry of a backend's dispatch table, Steps. It holds the handler for one type of step, or the reason why
// the backend does not support that type. Create it with Does, Tells or Cannot.
type Deed[T any] struct {
	stepType    reflect.Type
	do          func(T, lang.Step) (string, error)
	unsupported string
}

// Does returns an entry for a Steps dispatch table. The entry runs steps of type S with the given handler, which
// produces no output.
func Does[T any, S lang.Step](do func(T, S) error) Deed[T] {
	return Tells(func(t T, st S) (string, error) { return "", do(t, st) })
}

// Tells returns an entry for a Steps dispatch table. The entry runs steps of type S with the given handler. The text
// that the handler returns is the step's output.
func Tells[T any, S lang.Step](do func(T, S) (string, error)) Deed[T] {
	return Deed[T]{stepType: reflect.TypeFor[S](), do: func(t T, st lang.Step) (string, error) { return do(t, st.(S)) }}
}

// Cannot returns an entry for a Steps dispatch table. The entry marks steps of type S as unsupported, with the given
// reason.
func Cannot[T any, S lang.Step](why string) Deed[T] {
	return Deed[T]{stepType: reflect.TypeFor[S](), unsupported: why}
}

// NewSteps builds a backend's dispatch table. It panics if a type in ForTank has no entry, so call it when the program
// starts.
func NewSteps[T any](list ...Deed[T]) Steps[T] {
	s := Steps[T]{}
	for _, st := range optional {
		stepType := reflect.TypeOf(st)
		s[stepType] = Deed[T]{stepType: stepType, unsupported: "this backend does not have the command"}
	}
	for _, d := range list {
		s[d.stepType] = d
	}
	for _, st := range ForTank {
		if _, ok := s[reflect.TypeOf(st)]; !ok {
			panic(fmt.Sprintf("%s: a backend says neither how it does %T nor why it cannot", reflect.TypeFor[T](), st))
		}
	}
	return s
}

// Cannot returns the reason why the backend does not support st, or "" if it does.
func (s Steps[T]) Cannot(st lang.Step) string { return s[reflect.TypeOf(st)].unsupported }

// Do calls the handler for st, and returns its output. If the backend does not support st, the error is an
// *UnableError.
func (s Steps[T]) Do(t T, st lang.Step) (string, error) {
	d, known := s[reflect.TypeOf(st)]
	switch {
	case !known:
		return "", fmt.Errorf("%s: neither the runner nor this backend knows the step", lang.Command(st))
	case d.do == nil:
		return "", &UnableError{lang.Command(st), d.unsupported}
	}
	return d.do(t, st)
}

// ExternalOf converts an external step to the configuration of the new external host.
func ExternalOf(t lang.External) sim.ExternalConfig {
	c := sim.ExternalConfig{Name: t.Name, Addrs: t.IPs, Net: t.Net, Next: t.Next.Name}
	for _, p := range t.Serve {
		c.Serve = append(c.Serve, sim.Port{Proto: protoNumber(p.Proto), Port: p.Port})
	}
	return c
}

func protoNumber(p string) uint8 {
	switch p {
	case lang.ProtoUDP:
		return packet.ProtoUDP
	case lang.ProtoSCTP:
		return packet.ProtoSCTP
	}
	return packet.ProtoTCP
}

// GroupsOf returns the names of the members of each group in a partition step.
func GroupsOf(t lang.Partition) [][]string {
	var out [][]string
	for _, g := range t.Groups {
		var names []string
		for _, ref := range g {
			names = append(names, ref.Name)
		}
		out = append(out, names)
	}
	return out
}

// KindsOf returns the Kubernetes kinds that a watch step applies to. A nil result means all kinds.
func KindsOf(t lang.Watch) []kube.Kind {
	var out []kube.Kind
	for _, word := range t.Kinds {
		k, _ := kube.KindNamed(word) // the parser has validated the name
		out = append(out, k)
	}
	return out
}

// FaultOf converts a fail step to the fault to inject.
func FaultOf(t lang.Fail) effects.Fault {
	return effects.Fault{Effect: t.Effect, Skip: t.Skip, Count: t.Count, Mode: effects.Mode(t.Mode)}
}
