// Package status writes the status of API objects. It recomputes a status whenever a table row that the status was
// computed from has changed. At most one write per object is in flight; changes in the meantime are written afterwards.
// Start with NewWriter.
package status

import (
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
)

// Object is a type constraint for pointers to Kubernetes API objects.
type Object interface {
	comparable
	runtime.Object
	metav1.Object
}

// Statuses configures a Writer: the objects whose status this node may write, and how to compute that status.
type Statuses[T Object] struct {
	Kind    string
	Objects *reads.Table[string, T]
	// Want returns a copy of the object with the desired status, or nil if no write is needed. The argument is the
	// latest known version of the object, which may be ahead of the watch. onWritten, if not nil, is called after a
	// successful write.
	Want func(object T) (next T, onWritten func())
	// Pause applies an increasing backoff even after successful writes, in case another writer keeps reverting them.
	Pause bool
}

// Writer keeps the status of the Kubernetes objects of one kind up to date.
type Writer[T Object] struct {
	Statuses[T]
	env    *concern.Env
	rules  *reads.Rules[string]
	writes map[string]*writeState[T]
}

// writeState tracks the request in flight and the backoff for one object.
type writeState[T Object] struct {
	busy, dirty bool // dirty: an input changed while busy was set
	conflicts   int
	delay       time.Duration
	timer       boundary.Timer
	newest      T // the object in the latest API response
}

// maxConflicts is how many times in a row a conflict is retried immediately, after fetching the object again. Further
// conflicts, and other errors except NotFound, are retried with an increasing backoff.
const maxConflicts = 5

// NewWriter returns a Writer that reconciles the status of every object in s.Objects from now on. The caller does not
// have to start the Writer.
func NewWriter[T Object](env *concern.Env, s Statuses[T]) *Writer[T] {
	w := &Writer[T]{Statuses: s, env: env, writes: map[string]*writeState[T]{}}
	w.rules = reads.Each(s.Objects, strings.Compare, w.reconcile)
	return w
}

// Requeue schedules the status of the object with the given key to be recomputed. Use it for triggers that are not in
// any table, such as a timer.
func (w *Writer[T]) Requeue(key string) { w.rules.Requeue(key) }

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

// responseHandler returns the callback for an API request about the object with the given key. The callback stores the
// returned object, clears wr.busy, and passes the request's error to the given function. It does nothing if the object
// was deleted in the meantime.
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
	case err == nil, apierrors.IsNotFound(err): // after NotFound, a new object with the same name may already exist
		wr.conflicts = 0
		wr.delay = 0
		if wr.dirty {
			w.Requeue(key)
		}
	case apierrors.IsConflict(err) && wr.conflicts < maxConflicts:
		wr.conflicts++
		wr.busy = true
		w.env.Decide(strings.ToLower(w.Kind) + "/status-conflict")
		w.env.Cluster.Get(w.Kind, "", key, w.responseHandler(key, wr, func(err error) {
			if err != nil {
				w.requeueWithBackoff(key, wr, err, boundary.Work)
			} else {
				w.Requeue(key)
			}
		}))
	default:
		w.env.Log.Error(err, "Failed to update status; will retry", "kind", w.Kind, "name", key)
		w.requeueWithBackoff(key, wr, err, boundary.Work)
	}
}

func (w *Writer[T]) requeueWithBackoff(key string, wr *writeState[T], err error, class boundary.TimerClass) {
	wr.busy = true
	wr.conflicts = 0
	wr.delay = boundary.Backoff(wr.delay, err)
	wr.timer = w.env.Clock.AfterFunc(wr.delay, class, func() {
		wr.busy = false
		w.Requeue(key)
	})
}
