// Package status writes the statuses of objects. It looks at one again when anything has changed that it was decided
// by. One write for an object is under way at a time; what changed meanwhile is written after it.
package status

import (
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/tables"
)

// Object is a pointer to an object of the API.
type Object interface {
	comparable
	runtime.Object
	metav1.Object
}

// Statuses says which statuses this node has a say in.
type Statuses[T Object] struct {
	Kind    string
	Objects *reads.Table[string, T]
	// Want returns a copy of an object with the status that this node says, nil if that is there or it has nothing to
	// say. The object is the newest version known: the watch may be behind. Written, if set, is called after the write.
	Want func(newest T) (next T, written func())
	// Pause has each write wait longer than the one before, though that succeeded: somebody else may undo them all.
	Pause bool
}

// Writer writes the statuses of one kind.
type Writer[T Object] struct {
	Statuses[T]
	env    *tables.Env
	rules  *reads.Rules[string]
	writes map[string]*writeState[T]
}

// writeState is what is under way for one object.
type writeState[T Object] struct {
	busy, dirty bool // again: something changed while it was busy
	conflicts   int
	delay       time.Duration
	timer       boundary.Timer
	newest      T // that an answer brought
}

// maxConflicts is how often the object is read again at once after a conflict. After that, and after any other error,
// a write waits, longer each time.
const maxConflicts = 5

// NewWriter returns a writer that is at work.
func NewWriter[T Object](env *tables.Env, s Statuses[T]) *Writer[T] {
	w := &Writer[T]{Statuses: s, env: env, writes: map[string]*writeState[T]{}}
	w.rules = reads.Each(s.Objects, strings.Compare, w.reconcile)
	return w
}

// Again has a status looked at because time has passed.
func (w *Writer[T]) Again(key string) { w.rules.Again(key) }

func (w *Writer[T]) reconcile(key string) {
	var none T
	object := w.Objects.Get(key)
	wr := w.writes[key]
	switch {
	case object == none:
		delete(w.writes, key)
		if wr != nil && wr.timer != nil {
			wr.timer.Stop()
		}
		return
	case wr == nil:
		wr = &writeState[T]{}
		w.writes[key] = wr
	case wr.busy:
		wr.dirty = true
		return
	}
	n := wr.newest
	if n != none && n.GetUID() == object.GetUID() && boundary.VersionOf(n) > boundary.VersionOf(object) {
		object = n
	} else {
		wr.newest = none
	}
	next, written := w.Want(object)
	if next == none {
		wr.conflicts = 0
		if !w.Pause {
			wr.delay = 0
		}
		return
	}
	wr.busy = true
	wr.dirty = false
	w.env.Cluster.UpdateStatus(next, w.responseHandler(key, wr, func(err error) {
		if err == nil && written != nil {
			written()
		}
		w.handleResult(key, wr, err)
	}))
}

// responseHandler returns the function that takes the answer to a call for an object, unless that is gone by then.
func (w *Writer[T]) responseHandler(key string, wr *writeState[T], then func(error)) func(runtime.Object, error) {
	return func(o runtime.Object, err error) {
		if w.writes[key] != wr {
			return
		}
		if newest, ok := o.(T); ok && err == nil {
			wr.newest = newest
		}
		wr.busy = false
		then(err)
	}
}

func (w *Writer[T]) handleResult(key string, wr *writeState[T], err error) {
	switch {
	case err == nil && w.Pause:
		w.requeueWithBackoff(key, wr, nil, boundary.Background)
	case err == nil, apierrors.IsNotFound(err): // another of the same name may be there already
		wr.conflicts = 0
		wr.delay = 0
		if wr.dirty {
			w.Again(key)
		}
	case apierrors.IsConflict(err) && wr.conflicts < maxConflicts:
		wr.conflicts++
		wr.busy = true
		w.env.Decide(strings.ToLower(w.Kind) + "/status-conflict")
		w.env.Cluster.Get(w.Kind, "", key, w.responseHandler(key, wr, func(err error) {
			if err != nil {
				w.requeueWithBackoff(key, wr, err, boundary.Work)
			} else {
				w.Again(key)
			}
		}))
	default:
		w.env.Log.Error(err, "A status was not written", "kind", w.Kind, "name", key)
		w.requeueWithBackoff(key, wr, err, boundary.Work)
	}
}

func (w *Writer[T]) requeueWithBackoff(key string, wr *writeState[T], err error, class boundary.TimerClass) {
	wr.busy, wr.conflicts, wr.delay = true, 0, boundary.Backoff(wr.delay, err)
	wr.timer = w.env.Clock.AfterFunc(wr.delay, class, func() {
		wr.busy = false
		w.Again(key)
	})
}
