package shell_test

import (
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/shell"
)

// A node whose agent is down keeps its addresses until the grace ends, or until its switch stops. Sleeps use virtual
// time.
func TestGossipGivesGraceToANodeThatForwards(t *testing.T) {
	onNetwork(t, 4, func(w *network) {
		g := NewWithT(w.t)
		var hasStopped atomic.Bool
		cfg := shell.MembersConfig{Grace: time.Minute, PingThroughSwitch: func(node string) (replied, isSent bool) {
			return node != "n4" || !hasStopped.Load(), true
		}}
		n1 := w.start("n1", cfg)
		w.start("n2", cfg)
		n3 := w.start("n3", cfg)
		n4 := w.start("n4", cfg)
		time.Sleep(5 * time.Second)

		n3.Close()
		n4.Close()
		time.Sleep(5 * time.Second)
		g.Expect(n1.last().Silent).To(ConsistOf("n3", "n4"))
		time.Sleep(20 * time.Second)
		g.Expect(n1.last().Forwarding).To(ConsistOf("n3", "n4"))

		hasStopped.Store(true)
		time.Sleep(2 * time.Second)
		g.Expect(n1.last().Forwarding).To(ConsistOf("n3"))
		time.Sleep(time.Minute)
		g.Expect(n1.last().Forwarding).To(BeEmpty())
		g.Expect(n1.last().Unattended).To(ConsistOf("n3", "n4"))
	})
}
