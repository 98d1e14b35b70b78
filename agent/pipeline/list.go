package pipeline

import (
	"errors"
	"fmt"

	"towtank/agent/boundary"
	"towtank/agent/tables"
	"towtank/datapath"
)

// List collects what rendering a unit comes to: objects, Events, and the errors of objects that could not be made.
// Those do not stop the others: the loop logs them and applies the rest, so that one bad field does not cut a whole
// unit off.
type List struct {
	objects []datapath.Object
	events  []boundary.Event
	errs    []error
}

// Add takes what a constructor such as openflow.NewFlow returned: an object, or the reason why there is none.
func Add[T datapath.Object](l *List, o T, err error) {
	if err != nil {
		l.errs = append(l.errs, err)
		return
	}
	l.objects = append(l.objects, o)
}

// Say adds a Warning Event about a Kubernetes object. The loop writes it once, as long as the unit is rendered with it.
func (l *List) Say(ref boundary.Ref, reason, format string, args ...any) {
	l.events = append(l.events,
		boundary.Event{Ref: ref, Type: "Warning", Reason: reason, Message: fmt.Sprintf(format, args...)})
}

// Rendering returns all of it, as Concern.Render has to.
func (l *List) Rendering(prec datapath.Precedence) tables.Rendering {
	return tables.Rendering{Objects: l.objects, Precedence: prec, Events: l.events, Err: l.Err()}
}

// Objects returns the objects alone.
func (l *List) Objects() []datapath.Object { return l.objects }

// Err returns why objects could not be made: a fault of the renderer or of its input.
func (l *List) Err() error { return errors.Join(l.errs...) }
