//go:build linux

package pressure

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// The machine stalls if a timer that depends on nothing of Towtank fires maxLate late, or if more than maxQueue threads
// want each processor throughout queueBeats beats.
const (
	beatEvery  = 50 * time.Millisecond
	maxLate    = 200 * time.Millisecond
	maxQueue   = 10
	queueBeats = 10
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
	recent     []beat

	mu     sync.Mutex
	stalls []Stall
}

type beat struct {
	at       time.Time
	runnable int
}

// StartControl returns a Control that measures until ctx ends.
func StartControl(ctx context.Context) *Control {
	c := &Control{processors: processors()}
	go func() {
		for ; ctx.Err() == nil; time.Sleep(beatEvery) { // the sleep is what is measured
			c.note(beat{time.Now(), runnable()})
		}
	}()
	return c
}

func (c *Control) note(b beat) {
	if n := len(c.recent); n > 0 {
		if due := c.recent[n-1].at.Add(beatEvery); b.at.Sub(due) >= maxLate {
			c.add(Stall{From: due, To: b.at})
		}
	}
	c.recent = append(c.recent[max(0, len(c.recent)+1-queueBeats):], b)
	least := slices.MinFunc(c.recent, func(a, b beat) int { return a.runnable - b.runnable }).runnable
	if len(c.recent) == queueBeats && least > maxQueue*c.processors {
		c.add(Stall{From: c.recent[0].at, To: b.at, Queue: least})
		c.recent = []beat{b}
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
