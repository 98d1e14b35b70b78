package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// A trial that takes an hour hangs only if it has used the processor for longer than the limit.
func TestWatchdogCountsProcessorTime(t *testing.T) {
	for _, c := range []struct {
		name string
		// slowdown is the elapsed time for each unit of processor time.
		slowdown time.Duration
		finding  string
		err      error
	}{
		{name: "a busy machine", slowdown: 100, finding: "invariant 4"},
		{name: "an endless loop", slowdown: 1, err: errHang},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now().Add(-24 * time.Hour) // earlier trials do not count
			w := watchdog{
				usedTime: func() time.Duration { return time.Since(start) / c.slowdown },
				ticks:    time.Tick(time.Second),
			}
			finding, err := w.run(func() (string, error) {
				time.Sleep(time.Hour)
				return "invariant 4", nil
			}, trialLimit)
			if finding != c.finding || !errors.Is(err, c.err) {
				t.Errorf("%s: got %q and %v, want %q and %v", c.name, finding, err, c.finding, c.err)
			}
			time.Sleep(time.Hour) // the trial must end within the bubble
		})
	}
}
