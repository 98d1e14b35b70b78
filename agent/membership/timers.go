package membership

import (
	"cmp"
	"container/heap"
	"time"
)

// Deadline returns the time at which Tick must be called next, or the zero time if there is none. Any input may change
// the result.
func (g *Gossip) Deadline() time.Time {
	if next := g.timers.next(); next != nil {
		return next.due
	}
	return time.Time{}
}

// Tick runs the timers that are due at now. Timers with the same deadline run in the order of their creation.
func (g *Gossip) Tick(now time.Time) {
	g.now = now
	for next := g.timers.next(); next != nil && !next.due.After(now); next = g.timers.next() {
		run := next.run
		next.stop()
		run()
	}
}

// after makes Tick call run once the delay has passed.
func (g *Gossip) after(delay time.Duration, run func()) *timer {
	if g.isStopped {
		return nil
	}
	g.timers.created++
	t := &timer{due: g.now.Add(delay), order: g.timers.created, run: run}
	heap.Push(&g.timers.heap, t)
	return t
}

// timer is a function that waits for its time. A nil timer behaves like one that was stopped.
type timer struct {
	due   time.Time
	order uint64
	run   func() // nil once the timer has run or was stopped
}

func (t *timer) isPending() bool { return t != nil && t.run != nil }

func (t *timer) stop() {
	if t != nil {
		t.run = nil
	}
}

// timerQueue has the timers of a Gossip. A stopped timer stays in the heap until it is the earliest.
type timerQueue struct {
	heap    timerHeap
	created uint64
}

// next returns the earliest pending timer, or nil.
func (q *timerQueue) next() *timer {
	for len(q.heap) > 0 {
		if q.heap[0].isPending() {
			return q.heap[0]
		}
		heap.Pop(&q.heap)
	}
	return nil
}

// timerHeap implements heap.Interface.
type timerHeap []*timer

func (h timerHeap) Len() int      { return len(h) }
func (h timerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *timerHeap) Push(t any)   { *h = append(*h, t.(*timer)) }

func (h timerHeap) Less(i, j int) bool {
	return cmp.Or(h[i].due.Compare(h[j].due), cmp.Compare(h[i].order, h[j].order)) < 0
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return t
}
