//go:build linux

package daemon_test

import (
	"context"
	"testing"
	"time"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/datapath"
)

// auditEvery is longer than a benchmark, and no other timer of the agent has this length.
const auditEvery = 77 * time.Hour

// auditTrigger lets a benchmark fire the timer of the agent's periodic audit. The agent calls its Clock and Host
// methods on the queue.
type auditTrigger struct {
	boundary.Clock
	datapath.Host
	queue   *shell.Queue
	timer   func()
	running bool
	ended   chan time.Time
}

type wrapper = func(context.Context, *shell.Queue, agent.Seams, func(any)) (agent.Seams, func(any))

// newAuditTrigger installs an auditTrigger in the options of node. other is a further wrapper of the seams.
func newAuditTrigger(node *realNode, other wrapper) *auditTrigger {
	a := &auditTrigger{ended: make(chan time.Time, 1)}
	node.options.Settings.AuditEvery = auditEvery
	node.options.Wrap = func(ctx context.Context, q *shell.Queue, s agent.Seams, h func(any)) (agent.Seams, func(any)) {
		a.queue = q
		a.Clock = s.Clock
		a.Host = s.Host
		s.Clock = a
		s.Host = a
		return other(ctx, q, s, h)
	}
	return a
}

func (a *auditTrigger) AfterFunc(d time.Duration, class boundary.TimerClass, f func()) boundary.Timer {
	if d == auditEvery {
		a.timer = f
	}
	return a.Clock.AfterFunc(d, class, f)
}

// Dump is the last read of an audit.
func (a *auditTrigger) Dump(done func([]datapath.Object, error)) {
	a.Host.Dump(func(objects []datapath.Object, err error) {
		done(objects, err)
		if a.running {
			a.running = false
			a.ended <- time.Now()
		}
	})
}

func (a *auditTrigger) begin() {
	a.queue.Post(func() {
		a.running = true
		a.timer()
	})
}

// end waits for the audit, and returns when it ended.
func (a *auditTrigger) end(tb testing.TB) time.Time {
	select {
	case at := <-a.ended:
		return at
	case <-time.After(time.Minute):
		tb.Fatal("the audit has not ended after a minute")
		return time.Time{}
	}
}
