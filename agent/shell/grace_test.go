package shell_test

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/shell"
)

// These tests run on the fake clock of testing/synctest. Each time.Sleep advances that clock past a timeout of the
// gossip or a part of the grace period, and takes no real time.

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

// An agent that starts during a grace ends it together with the others, even if the node does not answer its pings.
func TestGossipPassesOnTheGrace(t *testing.T) {
	onNetwork(t, 4, func(w *network) {
		g := NewWithT(w.t)
		replying := func(replies bool) shell.MembersConfig {
			ping := func(string) (replied, isSent bool) { return replies, true }
			return shell.MembersConfig{Grace: time.Minute, PingThroughSwitch: ping}
		}
		w.start("n1", replying(true))
		w.start("n2", replying(true))
		n3 := w.start("n3", replying(true))
		time.Sleep(5 * time.Second)
		n3.Close()
		time.Sleep(40 * time.Second)

		n4 := w.start("n4", replying(false))
		time.Sleep(15 * time.Second)
		g.Expect(n4.last().Forwarding).To(ConsistOf("n3"))
		time.Sleep(10 * time.Second)
		g.Expect(n4.last().Forwarding).To(BeEmpty())
	})
}

// An agent starts before a silent node times out, and never gets a reply through its switch. The other agents' pings
// tell whether that switch has stopped or only has no route to the new node.
func TestNewAgentFollowsTheOthersAboutASwitch(t *testing.T) {
	for _, forwards := range []bool{true, false} {
		onNetwork(t, 3, func(w *network) {
			replying := func(replies bool) shell.MembersConfig {
				ping := func(string) (replied, isSent bool) { return replies, true }
				return shell.MembersConfig{Grace: time.Minute, PingThroughSwitch: ping}
			}
			w.start("n1", replying(forwards))
			n3 := w.start("n3", replying(true))
			time.Sleep(5 * time.Second)
			n3.Close()
			time.Sleep(2 * time.Second)

			n2 := w.start("n2", replying(false))
			time.Sleep(18 * time.Second)
			g := NewWithT(w.t)
			g.Expect(n2.last().Unattended).To(ConsistOf("n3"))
			g.Expect(slices.Contains(n2.last().Forwarding, "n3")).To(Equal(forwards))
		})
	}
}

// In a large cluster, an agent whose gossip is blocked must notice that it hears no other agent before the first of
// them times out.
func TestGossipNoticesThatItIsBlocked(t *testing.T) {
	const agents = 30
	onNetwork(t, agents, func(w *network) {
		g := NewWithT(w.t)
		blocked := w.startAgents(agents)[0]
		time.Sleep(5 * time.Second)

		port := w.linkTo(netip.AddrPortFrom(w.peers["n1"], gossipPort).String())
		port.paused.Store(true)
		time.Sleep(4 * time.Second)
		g.Expect(blocked.last().Silent).To(HaveLen(agents - 1))
		time.Sleep(20 * time.Second)
		g.Expect(blocked.last().Forwarding).To(HaveLen(agents - 1))

		port.paused.Store(false)
		time.Sleep(10 * time.Second)
		g.Expect(blocked.last().Alive).To(HaveLen(agents))
		g.Expect(blocked.last().Silent).To(BeEmpty())
	})
}
