package kubelet

import (
	"fmt"
	"time"

	"towtank/sim/kube"
)

// GapKind is the moment of a Pod's life at which a port is closed.
type GapKind string

// The kinds of gaps.
const (
	Starting GapKind = "starting"
	Stopped  GapKind = "stopped"
	Exited   GapKind = "exited"
)

// Gap says why a port on which a Pod normally listens is closed.
type Gap struct {
	Kind GapKind
	Pod  string // namespace/name
	// After is how long the Pod needs to start, how long it served after its deletion, or how long it ran.
	After time.Duration
	// Stop is the container that has the port.
	Stop kube.Stop
}

// Field returns the field of the Pod's spec that would keep connections from the closed port, "" if there is none.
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

// String says what happened, and how to prevent it.
func (g *Gap) String() string {
	text := fmt.Sprintf("Pod %s does not listen: %s", g.Pod, g.Advice())
	if g.Field() != "" {
		text += " (spec." + g.Field() + ")"
	}
	return text
}

// Advice is String without the names of the Pod and of the field.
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
			"keeps the server running, state for how long in the annotation " + kube.StopAfterAnnotation
	case g.Stop.Hook == kube.SleepHook && g.After > 0:
		return text + "Let its preStop hook sleep longer"
	}
	return text + "Add a preStop hook that sleeps for 5 seconds"
}
