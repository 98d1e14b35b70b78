package join

import (
	"testing"
	"time"
)

// Virtual time jumps ahead by two seconds in every second, which needs more than maxMarks marks.
func TestClock(t *testing.T) {
	var c clockMapper
	start := time.Unix(1e9, 0)
	const seconds = maxMarks + 100
	for i := range time.Duration(seconds) {
		c.record(3*i*time.Second, start.Add(i*time.Second))
	}
	for _, i := range []time.Duration{0, 7, maxMarks / 2, seconds - 1} {
		if off := c.wallTime(3*i*time.Second - 1).Sub(start.Add(i * time.Second)); off.Abs() > time.Second {
			t.Errorf("second %d is off by %s", i, off)
		}
	}
	if len(c.marks) > maxMarks {
		t.Errorf("found %d marks", len(c.marks))
	}
}
