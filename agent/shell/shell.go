// Package shell runs the agent's loop in production. The loop has no goroutines, clock or sockets, so this package
// provides them. These inputs never change the agent's state directly. They post functions to a Queue, which runs them
// on one goroutine, in the order in which they were posted.
//
//	reflectors  CNI socket   memberlist   netlink   OpenFlow, OVSDB   timers
//	    └───────────┴────────────┴────┬─────┴───────────┴───────────────┘
//	                                  ▼ Post
//	                       queue ──▶ one goroutine ──▶ agent.Loop
//
// Start reading at Queue. Cluster connects the loop to the API server, Members to the other agents, and Requests to the
// CNI plugin. Inspector serves status and metrics. Package daemon assembles these parts into a running agent.
package shell

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"towtank/agent/boundary"
)

// MaxQueued is the maximum number of posted functions that may wait in a Queue. An agent that falls this far behind
// should restart and read the current state, instead of working through the backlog.
const MaxQueued = 1_000_000

// Queue is a FIFO of functions that run on a single goroutine, the loop's. Any goroutine may post to it.
type Queue struct {
	mu       sync.Mutex
	pending  []func()
	wake     chan struct{}
	overflow chan struct{}
	closed   bool
}

// NewQueue returns an empty queue.
func NewQueue() *Queue {
	return &Queue{wake: make(chan struct{}, 1), overflow: make(chan struct{})}
}

// Post appends the function f to the queue. It never blocks. It does nothing after Run has ended or the queue has
// overflowed.
func (q *Queue) Post(f func()) {
	q.mu.Lock()
	if q.closed {
		q.mu.Unlock()
		return
	}
	q.pending = append(q.pending, f)
	if len(q.pending) > MaxQueued {
		q.closed = true
		close(q.overflow)
	}
	q.mu.Unlock()
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Overflow returns a channel that is closed when more than MaxQueued functions are waiting. From then on, Post drops
// its argument.
func (q *Queue) Overflow() <-chan struct{} { return q.overflow }

// Do posts f and waits until it has run on the loop's goroutine. It returns false if ctx ends first; f may then still
// run later.
func (q *Queue) Do(ctx context.Context, f func()) bool {
	done := make(chan struct{})
	q.Post(func() {
		f()
		close(done)
	})
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}

// Run calls the posted functions one at a time, in order, until ctx ends.
func (q *Queue) Run(ctx context.Context) {
	defer func() {
		q.mu.Lock()
		q.closed = true
		q.mu.Unlock()
	}()
	for {
		q.mu.Lock()
		batch := q.pending
		q.pending = nil
		q.mu.Unlock()
		for _, f := range batch {
			if ctx.Err() != nil {
				return
			}
			f()
		}
		if len(batch) > 0 {
			continue
		}
		select {
		case <-q.wake:
		case <-ctx.Done():
			return
		}
	}
}

// Clock implements boundary.Clock with real time. Timer callbacks run on the queue's goroutine, and the methods of
// Clock must be called there too.
type Clock struct {
	q             *Queue
	workDeadlines map[*timer]time.Time // of the active timers of class boundary.Work
}

// NewClock returns a clock whose timers fire on the queue.
func NewClock(q *Queue) *Clock { return &Clock{q: q, workDeadlines: map[*timer]time.Time{}} }

// Now returns the current wall-clock time.
func (*Clock) Now() time.Time { return time.Now() }

// AfterFunc runs f on the queue's goroutine after the delay d, unless the returned timer is stopped first.
func (c *Clock) AfterFunc(d time.Duration, class boundary.TimerClass, f func()) boundary.Timer {
	t := &timer{c: c}
	if class == boundary.Work {
		c.workDeadlines[t] = time.Now().Add(d)
	}
	t.t = time.AfterFunc(d, func() {
		c.q.Post(func() {
			if !t.stopped {
				delete(c.workDeadlines, t)
				f()
			}
		})
	})
	return t
}

// Due returns the deadlines of the active timers of the class boundary.Work, such as retries and rate limits, earliest
// first.
func (c *Clock) Due() []time.Time {
	return slices.SortedFunc(maps.Values(c.workDeadlines), time.Time.Compare)
}

// timer implements boundary.Timer. It is stopped and fired on the loop's goroutine, so it needs no lock.
type timer struct {
	c       *Clock
	t       *time.Timer
	stopped bool
}

func (t *timer) Stop() {
	t.stopped = true
	t.t.Stop()
	delete(t.c.workDeadlines, t)
}
