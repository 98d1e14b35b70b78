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

func TestOnlyStallsAreRecorded(t *testing.T) {
	g := NewWithT(t)
	c := &Monitor{processors: 2}
	start := time.Unix(1000, 0)
	now := start
	beats := func(n int, every time.Duration, runnable int) {
		for range n {
			now = now.Add(every)
			c.observe(sample{now, runnable})
		}
	}
	beats(100, 2*sampleInterval, 2*maxRunQueue)
	beats(runQueueSamples-1, sampleInterval, 100)
	beats(1, sampleInterval, 1)
	g.Expect(c.During(start, now)).To(BeEmpty(), "a busy machine, and a short burst")

	calm := now
	beats(1, time.Second, 1)
	g.Expect(c.During(calm, now)).To(ConsistOf(Stall{From: calm.Add(sampleInterval), To: now}))
	resumed := now
	beats(runQueueSamples, sampleInterval, 30)
	g.Expect(c.During(resumed, now)).To(ConsistOf(HaveField("RunQueue", 30)))
	g.Expect(c.During(start, calm)).To(BeEmpty(), "a stall after a test says nothing about it")
}

func TestGateLooksAtTheRunQueueOfABusyMachine(t *testing.T) {
	g := NewWithT(t)
	g.Expect(load{busy: 1, runnable: 1.5}.hasRoom()).To(BeTrue(), "another program keeps each processor busy")
	g.Expect(load{busy: 1, runnable: 3}.hasRoom()).To(BeFalse(), "the tests compete too")
	g.Expect(load{busy: 0.3, runnable: 3}.hasRoom()).To(BeTrue(), "niced programs yield")
	g.Expect(load{busy: 0.3, runnable: 5}.hasRoom()).To(BeFalse(), "niced programs of another group do not")
}
