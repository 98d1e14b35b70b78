package pools

import (
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// writeState tracks the writes to one API object.
type writeState struct {
	// pending is set while a request is in flight, and during the backoff before a retry.
	pending bool
	delay   time.Duration
	tries   int
	// latest is the newest version from a response. The watch may lag behind it.
	latest runtime.Object
	// sent is the object of the last write. While it is pending, its addresses already count as allocated.
	sent runtime.Object
}

const (
	conflictTries = 5
)

// send writes the object o to the API server with writeFunc, unless a write with the same key is pending. The outcome
// triggers another reconcile:
//   - after a success, at once;
//   - after a conflict, once the object has been read again;
//   - after any other error or too many conflicts, after a backoff.
func (c *Controller) send(key, kind, name string, o runtime.Object,
	writeFunc func(runtime.Object, func(runtime.Object, error))) {

	w := c.writes[key]
	if w == nil {
		w = &writeState{}
		c.writes[key] = w
	}
	if w.pending {
		return
	}
	w.pending, w.sent = true, o.DeepCopyObject() // The client modifies the object that it sends.
	writeFunc(o, func(o runtime.Object, err error) {
		w.pending = false
		switch {
		case err == nil:
			w.latest = o
			w.tries = 0
			w.delay = 0
			if kind == boundary.KindEgress {
				delete(c.refusals, name)
			}
			c.turns.Wake()
		case apierrors.IsNotFound(err): // The watch lags, and a new object of the same name may exist.
			c.retryLater(w, err)
		case apierrors.IsConflict(err) && w.tries < conflictTries:
			w.tries++
			w.pending = true
			c.s.Cluster.Get(kind, "", name, func(o runtime.Object, err error) {
				w.pending = false
				if err == nil {
					w.latest = o
					c.turns.Wake()
					return
				}
				c.retryLater(w, err)
			})
		default:
			c.s.Log.Error(err, "Failed to write to the API server", "object", key)
			if kind == boundary.KindEgress && (apierrors.IsInvalid(err) || apierrors.IsForbidden(err)) {
				c.reportRejection(name, err)
			}
			c.retryLater(w, err)
		}
	})
}

// reportRejection records a warning Event that the API server rejected a write to the Egress, unless the message is the
// same as last time. The write is still retried, because the cause may be fixed elsewhere.
func (c *Controller) reportRejection(egress string, err error) {
	message := "the API refuses the allocation: " + err.Error()
	if c.refusals[egress] == message {
		return
	}
	c.refusals[egress] = message
	c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: egress}, "Warning", v1beta1.ReasonAllocationError, message)
}

func (c *Controller) retryLater(w *writeState, err error) {
	w.tries = 0
	w.delay = boundary.Backoff(w.delay, err)
	w.pending = true
	c.s.Clock.AfterFunc(w.delay, boundary.Work, func() {
		w.pending = false
		c.turns.Wake()
	})
}
