package shell_test

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// These tests run in a synctest bubble. A sleep advances its virtual clock, and its length is the time that the agents
// are allowed.

// A holder loses its network for much longer than the timeout, and declares no node dead. After it reconnects, it
// receives its successor's claim before it stops being isolated.
func TestGossipOfAnIsolatedNode(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		g := NewWithT(w.t)
		cfg := shell.MembersConfig{Rejoin: time.Hour}
		n1 := w.start("n1", cfg)
		n2 := w.start("n2", cfg)
		n3 := w.start("n3", cfg)
		time.Sleep(time.Second) // the agents join
		first := boundary.Claim{IP: netip.MustParseAddr("10.0.0.50"), Holder: "n1", Term: 1}
		n1.Claim([]boundary.Claim{first})
		time.Sleep(time.Second) // the claim spreads
		g.Expect(n3.last().Claims).To(ConsistOf(first))

		w.setConnected("n1", false)
		time.Sleep(2 * time.Second) // the others declare n1 dead
		n2.expectAlive("n2 n3")
		second := boundary.Claim{IP: first.IP, Holder: "n2", Term: 2}
		n2.Claim([]boundary.Claim{second})
		time.Sleep(5 * time.Minute) // far longer than the timeout
		g.Expect(n1.last().Isolated).To(BeTrue())
		before := len(n1.history())

		w.setConnected("n1", true)
		time.Sleep(5 * time.Second) // n1 rejoins and learns the claims
		n1.expectAlwaysAlive("n1 n2 n3")
		n3.expectAlive("n1 n2 n3")
		g.Expect(n1.last().Isolated).To(BeFalse())
		for _, e := range n1.history()[before:] {
			g.Expect(e).To(Or(HaveField("Isolated", true), HaveField("Claims", ConsistOf(second))))
		}

		second.Released = true
		n2.Claim([]boundary.Claim{second})
		time.Sleep(time.Second) // the release spreads
		g.Expect(n1.last().Claims).To(BeEmpty())
	})
}

// After a partition, an agent must not see the claim of a returning node while it still counts that node as dead.
func TestGossipReportsAClaimAfterItsHolder(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		g := NewWithT(w.t)
		n1 := w.start("n1", shell.MembersConfig{})
		n2 := w.start("n2", shell.MembersConfig{})
		w.start("n3", shell.MembersConfig{})
		time.Sleep(time.Second) // the agents join
		claim := boundary.Claim{IP: netip.MustParseAddr("10.0.0.50"), Holder: "n1"}
		for range 10 {
			w.setConnected("n1", false)
			time.Sleep(10 * time.Second) // the others declare n1 dead
			n2.expectAlive("n2 n3")
			claim.Term++
			n1.Claim([]boundary.Claim{claim})
			before := len(n2.history())

			w.setConnected("n1", true)
			time.Sleep(10 * time.Second) // n1 rejoins
			g.Expect(n2.last().Claims).To(ConsistOf(claim))
			for _, e := range n2.history()[before:] {
				if slices.Contains(e.Claims, claim) {
					g.Expect(e.Alive).To(ContainElement("n1"))
				}
			}
		}
	})
}

// The last claim of a node that has died may have reached only one agent. The others still get it.
func TestGossipReportsTheClaimOfADeadNode(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		w.start("n1", shell.MembersConfig{})
		n2 := w.start("n2", shell.MembersConfig{})
		n3 := w.start("n3", shell.MembersConfig{})
		time.Sleep(time.Second) // the agents join
		w.setConnected("n1", false)
		time.Sleep(time.Minute) // the others stop gossiping to n1
		claim := boundary.Claim{IP: netip.MustParseAddr("10.0.0.50"), Holder: "n1", Term: 1}
		n2.Claim([]boundary.Claim{claim})
		time.Sleep(4 * time.Second) // n3 stops waiting for n1
		NewWithT(w.t).Expect(n3.last().Claims).To(ConsistOf(claim))
	})
}

// When two nodes lose contact, only the node that still reaches its router declares the other dead.
func TestGossipProbesAWitness(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		var replies atomic.Bool
		replies.Store(true)
		n1 := w.start("n1", shell.MembersConfig{Witness: router(new(atomic.Bool))})
		n2 := w.start("n2", shell.MembersConfig{Witness: router(&replies)})
		time.Sleep(time.Second) // the agents join
		w.setConnected("n1", false)
		time.Sleep(time.Minute) // far longer than the timeout
		n1.expectAlwaysAlive("n1 n2")
		n2.expectAlive("n2")
	})
}

// The first agent that starts counts the nodes that reply to pings, and does not fall back to the placement of earlier
// releases for them.
func TestGossipAwaitsAgentsThatStartLater(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		w.setAnswersPings("n3", false)
		n1 := w.start("n1", shell.MembersConfig{})
		time.Sleep(10 * time.Second) // less than the timeout
		n1.expectAlwaysAlive("n1 n2")
		g := NewWithT(w.t)
		g.Expect(n1.last()).To(HaveField("Readiness", HaveKey("n2")))
		time.Sleep(10 * time.Second) // the timeout passes
		n1.expectAlive("n1")
		g.Expect(n1.last().Unattended).To(ConsistOf("n2"))
	})
}

// A node with hundreds of addresses needs many gossip messages for them.
func TestGossipSpreadsManyClaims(t *testing.T) {
	for _, size := range []struct {
		nodes, claims, perCall int
		within                 time.Duration
	}{
		{nodes: 3, claims: 255, perCall: 255, within: 3 * time.Second},
		{nodes: 9, claims: 255, perCall: 255, within: 3 * time.Second},
		// Gossip alone is too slow for this many claims.
		{nodes: 3, claims: 2000, perCall: 5, within: 3 * time.Second},
		// These cases depend on gossip, because TCP comes too late or does not reach all nodes.
		{nodes: 2, claims: 36, perCall: 36, within: 900 * time.Millisecond},
		{nodes: 12, claims: 36, perCall: 36, within: 3 * time.Second},
	} {
		onNetwork(t, size.nodes, func(w *network) {
			members := map[string]*member{}
			for name := range w.peers {
				members[name] = w.start(name, shell.MembersConfig{})
			}
			time.Sleep(5 * time.Second) // the agents join
			var claims []boundary.Claim
			for ip := netip.MustParseAddr("10.1.0.0"); len(claims) < size.claims; ip = ip.Next() {
				claims = append(claims, boundary.Claim{IP: ip, Holder: "n1", Term: 1})
			}
			for some := range slices.Chunk(claims, size.perCall) {
				members["n1"].Claim(some)
			}
			time.Sleep(size.within) // the claims spread
			for name, m := range members {
				NewWithT(w.t).Expect(m.last().Claims).To(Equal(claims), "on %s, with %+v", name, size)
			}
		})
	}
}

// After an outage, the neighbours become reachable one by one. A node that reaches its router first must not declare
// the other nodes dead.
func TestGossipWaitsWhileTheNetworkRecovers(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		var replies atomic.Bool
		n1 := w.start("n1", shell.MembersConfig{Witness: router(&replies)})
		w.start("n2", shell.MembersConfig{})
		time.Sleep(time.Second) // the agents join
		w.setConnected("n1", false)
		time.Sleep(time.Minute) // n1 becomes isolated
		replies.Store(true)
		time.Sleep(2 * time.Second) // only the router replies so far
		w.setConnected("n1", true)
		time.Sleep(5 * time.Second) // n1 rejoins
		n1.expectAlwaysAlive("n1 n2")
	})
}

// A survivor without a witness cannot tell that the others are dead, until their Nodes are deleted.
func TestGossipForgetsDeletedNodes(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		n1 := w.start("n1", shell.MembersConfig{})
		for _, name := range []string{"n2", "n3"} {
			w.start(name, shell.MembersConfig{})
		}
		time.Sleep(time.Second) // the agents join
		w.setConnected("n2", false)
		w.setConnected("n3", false)
		time.Sleep(time.Minute) // far longer than the timeout
		n1.expectAlive("n1 n2 n3")
		n1.SetPeers(map[string]netip.Addr{"n1": w.peers["n1"]})
		time.Sleep(time.Minute) // n1 surveys the nodes again
		n1.expectAlive("n1")
		NewWithT(w.t).Expect(n1.last().Isolated).To(BeFalse())
	})
}

func router(replies *atomic.Bool) func() shell.Witnesses {
	return func() shell.Witnesses { return shell.Witnesses{Replied: replies.Load(), HasRouter: true} }
}
