package schedule

import (
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"towtank/agent/boundary"
)

// A real agent's timer does not run after Stop either, even if its event is queued already.
func TestStopOfATimerThatIsDue(t *testing.T) {
	q := NewQueue(time.Time{}, rand.New(rand.NewPCG(1, 1)))
	var second boundary.Timer
	ran := 0
	q.After(time.Second, boundary.Work, "agent", "first", func() {
		ran++
		second.Stop()
	})
	second = q.After(time.Second, boundary.Work, "agent", "second", func() { ran++ })
	if err := q.Settle(time.Minute); err != nil || ran != 1 {
		t.Errorf("%d timers ran, with the error %v; want one", ran, err)
	}
}

// A Deployment makes its Pods while the world settles, and each of them causes events: that is no livelock. Events that
// cause others without an end are one.
func TestLivelock(t *testing.T) {
	const pods = 500
	settle := func(eventsOfPod int) error {
		q := NewQueue(time.Time{}, rand.New(rand.NewPCG(1, 1)))
		made := 0
		q.Limit = func() int { return 2000 * made }
		var work func(left int)
		work = func(left int) {
			if left > 0 {
				q.Post("pod", "work", func() { work(left - 1) })
			} else if made < pods {
				made++
				q.Post("pod", "made", func() { work(eventsOfPod) })
			}
		}
		work(0)
		return q.Settle(time.Second)
	}
	if err := settle(1000); err != nil {
		t.Error(err)
	}
	if err := settle(10_000_000); !errors.Is(err, ErrLivelock) {
		t.Errorf("found %v, want a livelock", err)
	}
}
