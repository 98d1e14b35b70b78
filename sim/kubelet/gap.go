package kubelet

import (
	"fmt"
	"time"

	"towtank/sim/kube"
)

// GapKind is the reason why a Pod's port is closed: the container is still starting, was stopped, or has exited.
type GapKind string

// The reasons why a port on which a Pod normally listens can be closed.
const (
	Starting GapKind = "starting"
	Stopped  GapKind = "stopped"
	Exited   GapKind = "exited"
)

// Gap explains why a port on which a Pod normally listens is closed: the container is still starting, was stopped, or
// has exited.
type Gap struct {
	Kind GapKind
	Pod  string // namespace/name
	// After depends on Kind: it is the Pod's startup time, how long it served after its deletion, or how long it ran.
	After time.Duration
	// Stop identifies the container that owns the port.
	Stop kube.Stop
}

// Field returns the path of the field in the Pod's spec that the user should change to keep connections away from the
// closed port. An example is "terminationGracePeriodSeconds". It returns "" if no field would help.
func (g *Gap) Field() string {
	switch {
	case g.Stop.Container == nil:
	case g.Kind == Starting && g.Stop.Container.ReadinessProbe == nil:
		return g.Stop.Field + ".readinessProbe"
	case g.Kind == Stopped && g.Stop.Killed:
		return "terminationGracePeriodSeconds"
	case g.Kind == Stopped:
		return g.Stop.Field + ".lifecycle.preStop"
	}
	return ""
}

// String describes why the Pod's port is closed and, if possible, how to keep connections from failing. It includes the
// name of the Pod, and the spec field to change if there is one.
func (g *Gap) String() string {
	text := fmt.Sprintf("Pod %s does not listen: %s", g.Pod, g.Advice())
	if g.Field() != "" {
		text += " (spec." + g.Field() + ")"
	}
	return text
}

// Advice describes why the Pod's port is closed and, if possible, how to keep connections from failing. Unlike String,
// it omits the name of the Pod and the path of the spec field to change.
func (g *Gap) Advice() string {
	name := "its container"
	if g.Stop.Container != nil {
		name = "container " + g.Stop.Container.Name
	}
	switch {
	case g.Kind == Exited:
		return fmt.Sprintf("its processes exit after %s", g.After)
	case g.Kind == Starting && g.Field() != "":
		return fmt.Sprintf("%s needs %s to start, but counts as ready at once. Add a readiness probe", name, g.After)
	case g.Kind == Starting:
		return fmt.Sprintf("%s needs %s to start", name, g.After)
	}
	when := "as soon as its Pod is deleted"
	if g.After > 0 {
		when = g.After.String() + " after its Pod is deleted"
	}
	text := fmt.Sprintf("%s stops %s, while nodes still send it connections. ", name, when)
	switch {
	case g.Stop.Killed:
		return text + "Raise the grace period"
	case g.Stop.Hook == kube.UnknownHook:
		return text + "Its preStop hook does not begin with a sleep, so it is assumed to take no time. If the hook " +
			"keeps the server running, state for how long in the annotation " + kube.StopAfterAnnotation +
			" of the Pod template, with a duration such as 15s"
	case g.Stop.Hook == kube.SleepHook && g.After > 0:
		return text + "Let its preStop hook sleep longer"
	}
	return text + "Add a preStop hook that sleeps for 5 seconds, or longer behind a cloud's load balancer"
}
