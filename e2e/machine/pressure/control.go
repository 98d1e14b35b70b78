//go:build linux

package pressure

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// The monitor takes a sample every sampleInterval. It records a stall if a sample is at least maxTimerDelay late, or if
// runQueueSamples consecutive samples each find more than maxRunQueue runnable threads per processor. The sampling
// timer does not depend on the code under test.
const (
	sampleInterval  = 50 * time.Millisecond
	maxTimerDelay   = 200 * time.Millisecond
	maxRunQueue     = 10
	runQueueSamples = 10
)

// Stall is a period in which the machine was too overloaded to run programs promptly.
type Stall struct {
	From, To time.Time
	// RunQueue is the lowest number of runnable threads sampled during the stall. It is 0 if the stall was detected by
	// a late timer instead.
	RunQueue int
}

func (s Stall) String() string {
	at := s.From.Format("15:04:05.0")
	length := s.To.Sub(s.From).Round(10 * time.Millisecond)
	if s.RunQueue == 0 {
		return fmt.Sprintf("at %s, a control timer fired %s late", at, length)
	}
	return fmt.Sprintf("at %s, %d or more threads wanted a processor for %s", at, s.RunQueue, length)
}

// Monitor monitors the machine's load and records stalls, so that a test failure can be attributed to overload.
type Monitor struct {
	processors int
	recent     []sample

	mu     sync.Mutex
	stalls []Stall
}

// sample is the number of runnable threads at one moment.
type sample struct {
	at       time.Time
	runnable int
}

// StartMonitor returns a monitor that samples the load in the background until ctx is cancelled.
func StartMonitor(ctx context.Context) *Monitor {
	c := &Monitor{processors: processors()}
	go func() {
		for ; ctx.Err() == nil; time.Sleep(sampleInterval) { // observe measures how late this sleep returns
			c.observe(sample{time.Now(), runnable()})
		}
	}()
	return c
}

// observe adds the load sample b. It records a stall if the sample was taken late, or if too many threads were runnable
// in each of the last runQueueSamples samples.
func (c *Monitor) observe(b sample) {
	if n := len(c.recent); n > 0 {
		if due := c.recent[n-1].at.Add(sampleInterval); b.at.Sub(due) >= maxTimerDelay {
			c.add(Stall{From: due, To: b.at})
		}
	}
	c.recent = append(c.recent[max(0, len(c.recent)+1-runQueueSamples):], b)
	least := slices.MinFunc(c.recent, func(a, b sample) int { return a.runnable - b.runnable }).runnable
	if len(c.recent) == runQueueSamples && least > maxRunQueue*c.processors {
		c.add(Stall{From: c.recent[0].at, To: b.at, RunQueue: least})
		c.recent = []sample{b}
	}
}

func (c *Monitor) add(s Stall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stalls = append(c.stalls, s)
}

// During returns the recorded stalls that overlap the period between the two given times.
func (c *Monitor) During(from, to time.Time) (stalls []Stall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.stalls {
		if s.To.After(from) && s.From.Before(to) {
			stalls = append(stalls, s)
		}
	}
	return stalls
}
