package scenarios

import (
	"fmt"
	"reflect"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// ForTank are the kinds of steps that a Tank does. The Runner does the others: they are changes of Kubernetes objects,
// or look at what a Tank shows.
var ForTank = []lang.Step{
	lang.Nodes{}, lang.External{}, lang.Network{}, lang.Endpoints{},
	lang.Pod{}, lang.PodStart{}, lang.PodStop{}, lang.PodReady{}, lang.PodTerminate{}, lang.CNI{},
	lang.Settle{}, lang.Advance{}, lang.StepEvents{}, lang.Mark{},
	lang.Agent{}, lang.OVS{}, lang.NodeDown{}, lang.NodeUp{}, lang.Partition{}, lang.Heal{}, lang.Loss{}, lang.Clock{},
	lang.Watch{}, lang.Fail{}, lang.Host{}, lang.Encryption{},
}

// optional are further kinds of steps that a Tank does. They were added after ForTank was released, so a backend may
// leave them out, and then cannot do them.
var optional = []lang.Step{
	lang.NodeJoin{}, lang.NodeRemove{}, lang.NodeChange{}, lang.APIRestore{}, lang.ConntrackFill{},
}

// UnableError is the error of a step that the backend cannot do.
type UnableError struct{ Command, Why string }

func (e *UnableError) Error() string { return e.Command + ": " + e.Why }

// Steps has what a backend does for each kind of step, or why it cannot. T is its Tank.
type Steps[T any] map[reflect.Type]Deed[T]

// Deed is what a backend does for one kind of step.
type Deed[T any] struct {
	stepType    reflect.Type
	do          func(T, lang.Step) (string, error)
	unsupported string
}

// Does says how a kind of step is done.
func Does[T any, S lang.Step](do func(T, S) error) Deed[T] {
	return Tells(func(t T, st S) (string, error) { return "", do(t, st) })
}

// Tells says how a kind of step is done that has something to tell.
func Tells[T any, S lang.Step](do func(T, S) (string, error)) Deed[T] {
	return Deed[T]{stepType: reflect.TypeFor[S](), do: func(t T, st lang.Step) (string, error) { return do(t, st.(S)) }}
}

// Cannot says why a kind of step cannot be done.
func Cannot[T any, S lang.Step](why string) Deed[T] {
	return Deed[T]{stepType: reflect.TypeFor[S](), unsupported: why}
}

// NewSteps panics if a kind of step is forgotten: it is called when the program starts.
func NewSteps[T any](list ...Deed[T]) Steps[T] {
	s := Steps[T]{}
	for _, st := range optional {
		s[reflect.TypeOf(st)] = Deed[T]{stepType: reflect.TypeOf(st), unsupported: "this backend does not have the command"}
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

// Cannot returns why a step cannot be done, "" if it can.
func (s Steps[T]) Cannot(st lang.Step) string { return s[reflect.TypeOf(st)].unsupported }

// Do does a step.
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

// ExternalOf returns the host that a step adds.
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

// GroupsOf returns the names of who is together on each side of a partition.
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

// KindsOf returns the kinds that a step is about, nil for all.
func KindsOf(t lang.Watch) []kube.Kind {
	var out []kube.Kind
	for _, word := range t.Kinds {
		k, _ := kube.KindNamed(word) // the parser knows them
		out = append(out, k)
	}
	return out
}

// FaultOf returns the fault that a step sets.
func FaultOf(t lang.Fail) effects.Fault {
	return effects.Fault{Effect: t.Effect, Skip: t.Skip, Count: t.Count, Mode: effects.Mode(t.Mode)}
}
