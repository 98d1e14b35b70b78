package agent

import (
	"time"

	"towtank/agent/boundary"
)

// The size and refill interval of the token bucket that limits how often the flows of Services are recomputed. Normally
// they can be recomputed twice in quick succession, and then once a second. The endpoint churn of a large Deployment
// therefore results in few writes to the node. The limit does not apply to Pod sandboxes and Egresses.
const (
	pacingBurst          = 2
	pacingRefillInterval = time.Second
)

// pacing is a token bucket that limits how often the flows of Services are recomputed.
type pacing struct {
	tokens int
	// urgent lets the next batch through without a token. It is set when a cold start has rendered only part of the
	// paced units.
	urgent bool
	timer  boundary.Timer
}

// allow reports whether the rate-limited units, such as Service ports, may be rendered now, and consumes a token if so.
// No token is needed if the parameter urgent or the field p.urgent is set. If allow returns false, the units stay dirty
// until the refill timer wakes the loop.
func (p *pacing) allow(l *Loop, urgent bool) bool {
	defer p.scheduleRefill(l)
	if urgent || p.urgent {
		p.urgent = false
		return true
	}
	if p.tokens == 0 {
		return false
	}
	p.tokens--
	return true
}

// scheduleRefill starts the timer that adds one token per interval until the bucket is full. It does nothing if that
// timer is already running.
func (p *pacing) scheduleRefill(l *Loop) {
	if p.timer != nil {
		return
	}
	p.timer = l.seams.Clock.AfterFunc(pacingRefillInterval, boundary.Work, func() {
		p.timer = nil
		if l.turns.Stopped() {
			return
		}
		if p.tokens < pacingBurst {
			p.tokens++
		}
		if p.tokens < pacingBurst {
			p.scheduleRefill(l)
		}
		if len(l.dirty) > 0 {
			l.turns.Wake()
		}
	})
}
