//go:build linux

package pressure

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

func TestNicedProgramsLeaveTimeToSpare(t *testing.T) {
	g := NewWithT(t)
	const stat = "cpu  20 70 10 0 0 0 0 0 0 0\n"
	g.Expect(parseTicks(stat, false).busySince(ticks{})).To(BeNumerically("~", 0.3))
	g.Expect(parseTicks(stat, true).busySince(ticks{})).To(BeNumerically("~", 1))
	g.Expect(parseTicks("", false).busySince(ticks{})).To(BeNumerically("~", 1))
}

func TestOnlyStallsAreEvidence(t *testing.T) {
	g, c, start := NewWithT(t), &Control{processors: 2}, time.Unix(1000, 0)
	now := start
	beats := func(n int, every time.Duration, runnable int) {
		for range n {
			now = now.Add(every)
			c.note(beat{now, runnable})
		}
	}
	beats(100, 2*beatEvery, 2*maxQueue)
	beats(queueBeats-1, beatEvery, 100)
	beats(1, beatEvery, 1)
	g.Expect(c.During(start, now)).To(BeEmpty(), "a busy machine, and a short burst")

	calm := now
	beats(1, time.Second, 1)
	g.Expect(c.During(calm, now)).To(ConsistOf(Stall{From: calm.Add(beatEvery), To: now}))
	resumed := now
	beats(queueBeats, beatEvery, 30)
	g.Expect(c.During(resumed, now)).To(ConsistOf(HaveField("Queue", 30)))
	g.Expect(c.During(start, calm)).To(BeEmpty(), "a stall after a test says nothing about it")
}
