package pipeline

import (
	"errors"
	"fmt"

	"towtank/agent/boundary"
	"towtank/agent/tables"
	"towtank/datapath"
)

// List collects the result of rendering a unit: objects, Events, and the errors for objects that could not be built. An
// error does not stop the rendering. The loop logs it and applies the other objects, so that one bad field does not
// disable a whole unit.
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

// Say adds a Warning Event about the Kubernetes object ref. The loop writes the Event only once, as long as every
// rendering of the unit includes it.
func (l *List) Say(ref boundary.Ref, reason, format string, args ...any) {
	l.events = append(l.events,
		boundary.Event{Ref: ref, Type: "Warning", Reason: reason, Message: fmt.Sprintf(format, args...)})
}

// Rendering returns the collected objects, Events and errors in the form that Concern.Render returns.
func (l *List) Rendering(prec datapath.Precedence) tables.Rendering {
	return tables.Rendering{Objects: l.objects, Precedence: prec, Events: l.events, Err: l.Err()}
}

// Objects returns the objects that have been added so far.
func (l *List) Objects() []datapath.Object { return l.objects }

// Err returns the joined errors of the objects that could not be built, or nil. An error means a bug in the renderer or
// invalid input.
func (l *List) Err() error { return errors.Join(l.errs...) }
