//go:build linux

package pressure

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// The machine stalls if a timer that depends on nothing of Towtank fires maxTimerDelay late, or if more than maxRunQueue threads
// want each processor throughout runQueueSamples beats.
const (
	sampleInterval  = 50 * time.Millisecond
	maxTimerDelay   = 200 * time.Millisecond
	maxRunQueue     = 10
	runQueueSamples = 10
)

// Stall is a time in which the machine did not run programs promptly.
type Stall struct {
	From, To time.Time
	// Queue is the least number of threads that wanted a processor, or 0 if the control itself was held up.
	Queue int
}

func (s Stall) String() string {
	at := s.From.Format("15:04:05.0")
	length := s.To.Sub(s.From).Round(10 * time.Millisecond)
	if s.Queue == 0 {
		return fmt.Sprintf("at %s, a control timer fired %s late", at, length)
	}
	return fmt.Sprintf("at %s, %d or more threads wanted a processor for %s", at, s.Queue, length)
}

// Control records the stalls of the machine.
type Control struct {
	processors int
	recent     []sample

	mu     sync.Mutex
	stalls []Stall
}

type sample struct {
	at       time.Time
	runnable int
}

// StartControl returns a Control that measures until ctx ends.
func StartControl(ctx context.Context) *Control {
	c := &Control{processors: processors()}
	go func() {
		for ; ctx.Err() == nil; time.Sleep(sampleInterval) { // the sleep is what is measured
			c.observe(sample{time.Now(), runnable()})
		}
	}()
	return c
}

func (c *Control) observe(b sample) {
	if n := len(c.recent); n > 0 {
		if due := c.recent[n-1].at.Add(sampleInterval); b.at.Sub(due) >= maxTimerDelay {
			c.add(Stall{From: due, To: b.at})
		}
	}
	c.recent = append(c.recent[max(0, len(c.recent)+1-runQueueSamples):], b)
	least := slices.MinFunc(c.recent, func(a, b sample) int { return a.runnable - b.runnable }).runnable
	if len(c.recent) == runQueueSamples && least > maxRunQueue*c.processors {
		c.add(Stall{From: c.recent[0].at, To: b.at, Queue: least})
		c.recent = []sample{b}
	}
}

func (c *Control) add(s Stall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stalls = append(c.stalls, s)
}

// During returns the stalls that overlap a time.
func (c *Control) During(from, to time.Time) (stalls []Stall) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.stalls {
		if s.To.After(from) && s.From.Before(to) {
			stalls = append(stalls, s)
		}
	}
	return stalls
}
