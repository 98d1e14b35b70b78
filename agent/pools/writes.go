package pools

import (
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// write is what is under way for one object.
type write struct {
	flight bool
	delay  time.Duration
	tries  int
	// latest is the newest version that an answer brought; the watch may be behind it.
	latest runtime.Object
	// sent is what is being written. Its addresses are given already: nobody else gets them meanwhile.
	sent runtime.Object
}

const (
	conflictTries = 5
)

// send writes, one at a time per object; the turn after the answer looks at it again.
func (c *Controller) send(key, kind, name string, o runtime.Object,
	put func(runtime.Object, func(runtime.Object, error))) {

	w := c.writes[key]
	if w == nil {
		w = &write{}
		c.writes[key] = w
	}
	if w.flight {
		return
	}
	w.flight, w.sent = true, o.DeepCopyObject() // the client writes into what it sends
	put(o, func(o runtime.Object, err error) {
		w.flight = false
		switch {
		case err == nil:
			w.latest = o
			w.tries = 0
			w.delay = 0
			if kind == boundary.KindEgress {
				delete(c.refusals, name)
			}
			c.turns.Wake()
		case apierrors.IsNotFound(err): // the watch is behind, and another of the same name may be there already
			c.later(w, err)
		case apierrors.IsConflict(err) && w.tries < conflictTries:
			w.tries++
			w.flight = true
			c.s.Cluster.Get(kind, "", name, func(o runtime.Object, err error) {
				w.flight = false
				if err == nil {
					w.latest = o
					c.turns.Wake()
					return
				}
				c.later(w, err)
			})
		default:
			c.s.Log.Error(err, "Writing failed", "object", key)
			if kind == boundary.KindEgress && (apierrors.IsInvalid(err) || apierrors.IsForbidden(err)) {
				c.refused(name, err)
			}
			c.later(w, err)
		}
	})
}

// refused tells people, once, that the API does not take what is to be written of an Egress. It is tried again later:
// what it is refused for may be changed elsewhere.
func (c *Controller) refused(egress string, err error) {
	message := "the API refuses the allocation: " + err.Error()
	if c.refusals[egress] == message {
		return
	}
	c.refusals[egress] = message
	c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: egress}, "Warning", v1beta1.ReasonAllocationError, message)
}

func (c *Controller) later(w *write, err error) {
	w.tries = 0
	w.delay = boundary.Backoff(w.delay, err)
	w.flight = true
	c.s.Clock.AfterFunc(w.delay, boundary.Work, func() {
		w.flight = false
		c.turns.Wake()
	})
}
