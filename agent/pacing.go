package agent

import (
	"time"

	"towtank/agent/boundary"
)

// Services are rendered in bursts of two, then at most once a second (SV-01): endpoint churn of a
// large Deployment becomes few Changes. Sandboxes and Egress never wait.
const (
	pacingBurst          = 2
	pacingRefillInterval = time.Second
)

// pacing is a token bucket of Changes that carry Services.
type pacing struct {
	tokens int
	// urgent is set if an agent that starts has rendered some of them.
	urgent bool
	timer  boundary.Timer
}

// allow takes a token for the paced units that wait. Without one they stay queued, and a timer takes the
// next turn.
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
