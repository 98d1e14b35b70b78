// Package schedule makes a simulation deterministic. Queue is the event queue with its virtual clock, and Chance holds
// the seeded random streams. Log hashes everything that happens, so that two runs can be compared.
package schedule

import (
	"container/heap"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"towtank/agent/boundary"
)

// Queue is the event queue of a simulation, with its virtual clock. Each event waits in a lane, which is a named FIFO
// queue:
//
//	n1/agent    [start] [turn] [result switch]
//	n1/switch   [switch]                          ◀── the seed picks the lane whose first event runs next
//	kubelet     [pods]
//
// Events of one lane run in order. Events of different lanes that are due at the same time run in a random order, which
// depends only on the seed.
type Queue struct {
	now    time.Time
	rng    *rand.Rand
	lanes  map[string]*lane
	active []*lane // lanes with an event that may run; a new one comes last
	timers [2]timerHeap
	seq    uint64
	ran    uint64
	// Limit, if set, returns the current number of events after which a run counts as a livelock. It can only raise the
	// limit above Livelock.
	Limit func() int
	// OnEvent, if set, is told of every event before it runs.
	OnEvent func(lane, label string)
}

type lane struct {
	name        string
	events      []event
	head        int
	activeIndex int // index in active, -1 if not there
	held        bool
}

type event struct {
	label string
	fn    func()
}

// timer is an event that is scheduled for a future virtual time.
type timer struct {
	at    time.Time
	seq   uint64
	lane  string
	label string
	fn    func()
	index int
	class boundary.TimerClass
	q     *Queue
}

func (t *timer) Stop() {
	if t.index >= 0 {
		heap.Remove(&t.q.timers[t.class], t.index)
	}
	t.fn = nil
}

// run calls the timer's function, unless the timer has been stopped since it fired.
func (t *timer) run() {
	if t.fn != nil {
		t.fn()
	}
}

type timerHeap []*timer

func (h timerHeap) Len() int { return len(h) }
func (h timerHeap) Less(i, j int) bool {
	if !h[i].at.Equal(h[j].at) {
		return h[i].at.Before(h[j].at)
	}
	return h[i].seq < h[j].seq
}
func (h timerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i]; h[i].index, h[j].index = i, j }
func (h *timerHeap) Push(x any)   { t := x.(*timer); t.index = len(*h); *h = append(*h, t) }
func (h *timerHeap) Pop() any {
	old := *h
	t := old[len(old)-1]
	old[len(old)-1] = nil // let the garbage collector free the timer's function
	*h = old[:len(old)-1]
	t.index = -1
	return t
}

// NewQueue returns an empty queue whose clock shows the time start. rng decides the order of simultaneous events.
func NewQueue(start time.Time, rng *rand.Rand) *Queue {
	return &Queue{now: start, rng: rng, lanes: map[string]*lane{}}
}

// Now returns the virtual time.
func (q *Queue) Now() time.Time { return q.now }

func (q *Queue) lane(name string) *lane {
	l := q.lanes[name]
	if l == nil {
		l = &lane{name: name, activeIndex: -1}
		q.lanes[name] = l
	}
	return l
}

// Post appends fn to the named lane, as an event that is due now. label describes the event to OnEvent.
func (q *Queue) Post(laneName, label string, fn func()) {
	l := q.lane(laneName)
	l.events = append(l.events, event{label, fn})
	q.update(l)
}

// After starts a timer that appends fn to the named lane when d has passed. Settle waits for the timer unless its class
// is boundary.Background.
func (q *Queue) After(d time.Duration, class boundary.TimerClass, laneName, label string, fn func()) boundary.Timer {
	q.seq++
	t := &timer{at: q.now.Add(max(d, 0)), seq: q.seq, lane: laneName, label: label, fn: fn, class: class, q: q}
	heap.Push(&q.timers[class], t)
	return t
}

// Hold pauses the named lane if held is true, and otherwise resumes it. The events of a paused lane stay queued, but do
// not run.
func (q *Queue) Hold(laneName string, held bool) {
	l := q.lane(laneName)
	l.held = held
	q.update(l)
}

// Drop discards the events of the named lane. The lane's timers still fire but do nothing, because removing them would
// change the steps in which time advances. The timers' functions are released at once, so that the lane's owner can be
// garbage collected.
func (q *Queue) Drop(laneName string) {
	l := q.lane(laneName)
	l.events = nil
	l.head = 0
	q.update(l)
	for _, timers := range q.timers {
		for _, t := range timers {
			if t.lane == laneName {
				t.fn = func() {}
			}
		}
	}
}

// ForgetIdle frees the lanes that have no events and are not held. A lane is created again when it is needed.
func (q *Queue) ForgetIdle() {
	maps.DeleteFunc(q.lanes, func(_ string, l *lane) bool { return l.head == len(l.events) && !l.held })
}

// update adds lane l to q.active if the lane has an event that may run, and otherwise removes the lane from that list.
func (q *Queue) update(l *lane) {
	runnable := l.head < len(l.events) && !l.held
	switch {
	case runnable && l.activeIndex < 0:
		l.activeIndex = len(q.active)
		q.active = append(q.active, l)
	case !runnable && l.activeIndex >= 0:
		last := len(q.active) - 1
		q.active[l.activeIndex] = q.active[last]
		q.active[l.activeIndex].activeIndex = l.activeIndex
		q.active = q.active[:last]
		l.activeIndex = -1
	}
	if l.head == len(l.events) && l.head > 0 {
		l.events = l.events[:0]
		l.head = 0
	}
}

// fire moves the timers that are due into their lanes.
func (q *Queue) fire() {
	for {
		t, ok := q.earliest(true)
		if !ok || t.at.After(q.now) {
			return
		}
		heap.Pop(&q.timers[t.class])
		q.Post(t.lane, t.label, t.run)
	}
}

// earliest returns the next timer to fire, or false if there is none. It considers timers of the class
// boundary.Background only if includeBackground is true.
func (q *Queue) earliest(includeBackground bool) (*timer, bool) {
	var best *timer
	for class := range q.timers {
		if boundary.TimerClass(class) == boundary.Background && !includeBackground {
			continue
		}
		h := q.timers[class]
		if len(h) > 0 && (best == nil || h[0].at.Before(best.at) || (h[0].at.Equal(best.at) && h[0].seq < best.seq)) {
			best = h[0]
		}
	}
	return best, best != nil
}

// Step runs one event that is due now. It returns false if there is none.
func (q *Queue) Step() bool {
	q.fire()
	if len(q.active) == 0 {
		return false
	}
	l := q.active[0]
	if len(q.active) > 1 {
		l = q.active[q.rng.IntN(len(q.active))]
	}
	e := l.events[l.head]
	l.events[l.head] = event{}
	l.head++
	q.update(l)
	q.ran++
	if q.OnEvent != nil {
		q.OnEvent(l.name, e.label)
	}
	e.fn()
	return true
}

// Livelock is the number of events after which a call such as Settle fails with ErrLivelock. Queue.Limit can raise this
// limit. Advance multiplies the limit by one plus the number of full minutes that it advances.
const Livelock = 100_000

// ErrLivelock means that events kept causing further events.
var ErrLivelock = errors.New("livelock")

// isLivelock reports whether the given count of events has reached the livelock limit, multiplied by factor. It can
// return true only at multiples of Livelock, because calling Queue.Limit may be costly.
func (q *Queue) isLivelock(count, factor int) bool {
	return count%Livelock == 0 && count >= Livelock*factor && (q.Limit == nil || count >= q.Limit()*factor)
}

// drain runs all events that are due now, and adds their number to *eventCount. It returns ErrLivelock if that counter
// reaches the livelock limit, multiplied by factor.
func (q *Queue) drain(eventCount *int, factor int) error {
	for q.Step() {
		*eventCount++
		if q.isLivelock(*eventCount, factor) {
			return fmt.Errorf("%w: too many events without an end", ErrLivelock)
		}
	}
	return nil
}

// Settle runs events and advances the clock until no work is left, for at most the given virtual time. Work is any
// event that is due, and any timer of the class boundary.Work. Reaching the time limit is not an error. Background
// timers, such as audits and heartbeats, fire on the way, but Settle does not wait for them.
func (q *Queue) Settle(within time.Duration) error {
	deadline := q.now.Add(within)
	ran := 0
	for {
		if err := q.drain(&ran, 1); err != nil {
			return err
		}
		w, ok := q.earliest(false)
		if !ok || w.at.After(deadline) {
			return nil
		}
		next, _ := q.earliest(true)
		q.now = maxTime(q.now, next.at)
	}
}

// Until runs events and advances the clock until the function done returns true. It gives up when nothing more is
// scheduled within the given virtual time. Unlike in Await, giving up is not an error.
func (q *Queue) Until(within time.Duration, done func() bool) error {
	deadline := q.now.Add(within)
	for ran := 0; !done(); ran++ {
		if q.isLivelock(ran, 1) {
			return fmt.Errorf("%w: too many events without an end", ErrLivelock)
		}
		if q.Step() {
			continue
		}
		next, ok := q.earliest(true)
		if !ok || next.at.After(deadline) {
			return nil
		}
		q.now = maxTime(q.now, next.at)
	}
	return nil
}

// Advance moves the virtual clock forward by d, and runs every event that becomes due on the way.
func (q *Queue) Advance(d time.Duration) error {
	target := q.now.Add(d)
	ran := 0
	minutes := 1 + int(d/time.Minute)
	for {
		if err := q.drain(&ran, minutes); err != nil {
			return err
		}
		t, ok := q.earliest(true)
		if !ok || t.at.After(target) {
			q.now = target
			return q.drain(&ran, minutes)
		}
		q.now = maxTime(q.now, t.at)
	}
}

// Await runs events until cond returns true. It returns an error if that takes more virtual time than limit.
func (q *Queue) Await(cond func() bool, limit time.Duration) error {
	deadline := q.now.Add(limit)
	for ran := 0; !q.isLivelock(ran, 1); ran++ {
		if cond() {
			return nil
		}
		if q.Step() {
			continue
		}
		t, ok := q.earliest(true)
		if !ok || t.at.After(deadline) {
			return fmt.Errorf("no answer within %s", limit)
		}
		q.now = maxTime(q.now, t.at)
	}
	return ErrLivelock
}

// Ran returns the number of events that ran so far.
func (q *Queue) Ran() uint64 { return q.ran }

func maxTime(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
