package pipeline

import (
	"errors"
	"fmt"

	"towtank/agent/boundary"
	"towtank/datapath"
)

// List collects the flows, routes and other objects that one unit of the agent's work, such as a Service port, wants on
// the node. It also collects the unit's Kubernetes Events, and an error for each object that could not be built. The
// agent logs these errors and still installs the other objects, so that one bad field does not disable a whole unit.
type List struct {
	objects []datapath.Object
	events  []boundary.Event
	errs    []error
}

// Add appends the datapath object o to the list l. If err is not nil, it records the error instead. Pass it the results
// of a constructor such as host.NewRoute.
func Add[T datapath.Object](l *List, o T, err error) {
	if err != nil {
		l.errs = append(l.errs, err)
		return
	}
	l.objects = append(l.objects, o)
}

// Say adds a Warning Event about the Kubernetes object ref, with the message fmt.Sprintf(format, args...). The agent
// records the Event once. It does not repeat the Event as long as each later List of the same unit has it too.
func (l *List) Say(ref boundary.Ref, reason, format string, args ...any) {
	l.events = append(l.events,
		boundary.Event{Ref: ref, Type: "Warning", Reason: reason, Message: fmt.Sprintf(format, args...)})
}

// Rendering returns the collected objects, Events and errors in the form that Concern.Render returns. The parameter
// prec decides whose object is installed if another unit wants an object with the same key.
func (l *List) Rendering(prec datapath.Precedence) Rendering {
	return Rendering{Objects: l.objects, Precedence: prec, Events: l.events, Err: l.Err()}
}

// Objects returns the objects that have been added so far.
func (l *List) Objects() []datapath.Object { return l.objects }

// Err returns the joined errors of the objects that could not be built, or nil. An error means a bug in the renderer or
// invalid input.
func (l *List) Err() error { return errors.Join(l.errs...) }

// Rendering is the desired state that the agent has computed for one unit, such as a Pod sandbox or a Service port. It
// has the flows, routes and other objects that the unit wants on the node, and the unit's Kubernetes Events.
type Rendering struct {
	Objects    []datapath.Object
	Precedence datapath.Precedence
	// Events are the Kubernetes Events that describe the unit's current state. Each is written once, however many units
	// render it.
	Events []boundary.Event
	// Err reports objects that could not be rendered, because of invalid input or a bug in the renderer.
	Err error
}
