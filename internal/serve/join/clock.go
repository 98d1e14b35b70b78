package join

import (
	"slices"
	"sort"
	"time"
)

// clockMapper converts the simulator's virtual time to wall-clock time. Both clocks run at the same speed, except that
// virtual time jumps ahead while agents have work. The mapper therefore stores a reading of both clocks after each
// jump.
type clockMapper struct{ marks []clockMark }

// clockMark is a reading of the simulator's virtual clock and the wall clock at the same moment.
type clockMark struct {
	virtual time.Duration
	// unixNanos is the wall clock. Unlike the monotonic clock, it keeps running while a laptop sleeps.
	unixNanos int64
}

const (
	// maxDrift is how far the clocks may move apart without a new mark.
	maxDrift = 100 * time.Millisecond
	// maxMarks limits the number of marks. Beyond it, old marks are thinned out, so the oldest times become less exact.
	maxMarks = 4096
)

// project converts virtual, a time on the simulator's clock, to wall-clock time in Unix nanoseconds. It assumes that
// both clocks have run at the same speed since the moment that m records.
func (m clockMark) project(virtual time.Duration) int64 {
	return m.unixNanos + int64(virtual-m.virtual)
}

// record notes that the simulator's clock shows the time virtual at the wall-clock time now. It stores nothing if the
// previously stored pair of times already gives this conversion, with an error below maxDrift.
func (c *clockMapper) record(virtual time.Duration, now time.Time) {
	if n := len(c.marks); n > 0 && time.Duration(c.marks[n-1].project(virtual)-now.UnixNano()).Abs() < maxDrift {
		return
	}
	if len(c.marks) == maxMarks {
		for i := range maxMarks / 4 { // keep every second mark of the older half
			c.marks[i] = c.marks[2*i]
		}
		c.marks = slices.Delete(c.marks, maxMarks/4, maxMarks/2)
	}
	c.marks = append(c.marks, clockMark{virtual, now.UnixNano()})
}

// wallTime converts virtual, a time on the simulator's clock, to the wall-clock time at which the simulator reached it.
// The method record must have been called at least once.
func (c *clockMapper) wallTime(virtual time.Duration) time.Time {
	next := sort.Search(len(c.marks), func(i int) bool { return c.marks[i].virtual >= virtual })
	switch next {
	case 0:
		return time.Unix(0, c.marks[0].unixNanos)
	case len(c.marks):
		return time.Unix(0, c.marks[next-1].project(virtual))
	}
	return time.Unix(0, min(c.marks[next-1].project(virtual), c.marks[next].unixNanos))
}
