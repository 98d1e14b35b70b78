package ovs

import (
	"container/heap"
	"time"
)

// timer marks the earliest time at which a flow or connection may expire. Packets that extend the lifetime do not
// update the timer. Instead, the timer checks the real deadline when it fires, and is rescheduled if necessary.
type timer struct {
	at  int64
	seq uint64
	// expire removes the flow or connection and returns 0 if it has expired. Otherwise it returns the new deadline.
	expire func(now int64) int64
}

type timers struct {
	heap timerHeap
	seq  uint64
}

type timerHeap []timer

func (h timerHeap) Len() int { return len(h) }
func (h timerHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || (h[i].at == h[j].at && h[i].seq < h[j].seq)
}
func (h timerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *timerHeap) Push(x any)   { *h = append(*h, x.(timer)) }
func (h *timerHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	old[len(old)-1] = timer{}
	*h = old[:len(old)-1]
	return x
}

func (t *timers) add(at int64, expire func(now int64) int64) {
	t.seq++
	heap.Push(&t.heap, timer{at, t.seq, expire})
}

// run calls all timers that are due.
func (t *timers) run(now int64) {
	for len(t.heap) > 0 && t.heap[0].at <= now {
		if next := t.heap[0].expire(now); next > now {
			t.heap[0].at = next
			heap.Fix(&t.heap, 0)
		} else {
			heap.Pop(&t.heap)
		}
	}
}

// Tick removes expired flows and connections. The methods that process packets, apply operations, or dump flows or
// connections call Tick themselves.
func (s *Switch) Tick() { s.timers.run(s.now()) }

// NextDeadline returns the next time at which a flow or connection may expire. The result ok is false if no timer is
// pending.
func (s *Switch) NextDeadline() (at time.Time, ok bool) {
	if len(s.timers.heap) == 0 {
		return time.Time{}, false
	}
	return time.Unix(0, s.timers.heap[0].at).In(s.cfg.Now().Location()), true
}
