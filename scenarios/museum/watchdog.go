package main

import (
	"errors"
	"syscall"
	"time"
)

// trialLimit is the processor time that one scenario or fuzzing seed may use. A trial that needs more is treated as a
// hang that the planted bug has caused. The limit ignores elapsed time, because a busy machine would otherwise make a
// healthy trial look like a catch.
const trialLimit = 90 * time.Second

var errHang = errors.New("it hangs")

// watchdog ends trials that hang. The simulator never blocks, so such a trial keeps using the processor.
type watchdog struct {
	// usedTime returns the processor time that the process has used so far.
	usedTime func() time.Duration
	// ticks delivers a value whenever usedTime should be read again.
	ticks <-chan time.Time
}

// outcome holds the results of trial.run.
type outcome struct {
	finding string
	err     error
}

// run calls tryOnce, and returns its results. If that call uses more processor time than limit, run returns errHang.
// The call then continues in the background, so the process must exit.
func (w watchdog) run(tryOnce func() (string, error), limit time.Duration) (string, error) {
	usedBefore := w.usedTime()
	done := make(chan outcome, 1)
	go func() {
		finding, err := tryOnce()
		done <- outcome{finding, err}
	}()
	for {
		select {
		case o := <-done:
			return o.finding, o.err
		case <-w.ticks:
			if w.usedTime()-usedBefore > limit {
				return "", errHang
			}
		}
	}
}

// processorTime returns the user and system time that this process has used.
func processorTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
