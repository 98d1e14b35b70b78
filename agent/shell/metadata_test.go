package shell_test

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// Sleeps in these tests are on virtual time.

// All agents receive a member's readiness, even an agent that starts while that member's agent is restarting. They all
// ignore readiness once an agent of an earlier release joins.
func TestGossipSpreadsReadiness(t *testing.T) {
	onNetwork(t, 4, func(w *network) {
		g := NewWithT(w.t)
		w.setAnswersPings("n3", false) // otherwise their agents would be awaited
		w.setAnswersPings("n4", false)
		n1 := w.start("n1", shell.MembersConfig{})
		n2 := w.start("n2", shell.MembersConfig{Readiness: boundary.Recovering})
		time.Sleep(4 * time.Second)
		g.Expect(n1.last().Readiness).To(Equal(map[string]boundary.Readiness{"n2": boundary.Recovering}))
		n2.SetReadiness(boundary.Unable)
		time.Sleep(time.Second)
		g.Expect(n2.last().Readiness).To(HaveKeyWithValue("n2", boundary.Unable))

		n2.Close()
		time.Sleep(2 * time.Second)
		n3 := w.start("n3", shell.MembersConfig{})
		time.Sleep(4 * time.Second)
		for _, m := range []*member{n1, n3} {
			g.Expect(m.last().Readiness).To(HaveKeyWithValue("n2", boundary.Unable))
		}
		n2 = w.start("n2", shell.MembersConfig{})
		time.Sleep(4 * time.Second)
		for _, m := range []*member{n1, n2, n3} {
			g.Expect(m.last()).To(HaveField("Readiness", BeEmpty()))
		}
	})
}

// A handover of the maximum size arrives. A handover from an agent with another key does not, even if it names a member
// as its sender.
func TestGossipAuthenticatesHandovers(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		withKey := func(b byte) shell.MembersConfig { return shell.MembersConfig{Key: bytes.Repeat([]byte{b}, 32)} }
		n1 := w.start("n1", withKey(1))
		n2 := w.start("n2", withKey(1))
		n3 := w.start("n3", withKey(2))
		time.Sleep(4 * time.Second)
		end := netip.MustParseAddrPort("[2001:db8::1]:443")
		c := boundary.EgressConnection{Proto: 6, Replied: true, Pod: end, Server: end, As: end}
		list := slices.Repeat([]boundary.EgressConnection{c}, boundary.MaxHandoverConnections)
		n3.SendHandover("n1", boundary.Handover{Step: boundary.AskAll, From: "n2"})
		n2.SendHandover("n1", boundary.Handover{Step: boundary.Answer, From: "n2", Connections: list})
		time.Sleep(5 * time.Second)
		n1.mu.Lock()
		defer n1.mu.Unlock()
		if len(n1.handovers) != 1 || !slices.Equal(n1.handovers[0].Connections, list) {
			w.t.Errorf("n1 has received %d messages, want only the whole answer of n2", len(n1.handovers))
		}
	})
}

// The agent of n2 hangs, so its node accepts connections that are never read. The messages to n2 use up all of n1's
// connections for handovers, but must not hold them forever.
func TestGossipGivesUpOnAPeerThatDoesNotRead(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		n1 := w.start("n1", shell.MembersConfig{})
		n3 := w.start("n3", shell.MembersConfig{})
		time.Sleep(5 * time.Second)
		hung := w.listen("n2")
		go func() {
			for {
				select {
				case c := <-hung.streams:
					defer c.Close()
				case <-hung.done:
					return
				}
			}
		}()
		defer hung.Shutdown()

		message := boundary.Handover{Step: boundary.AskAll, From: "n1"}
		for range 100 {
			n1.SendHandover("n2", message)
		}
		time.Sleep(time.Second)
		n1.SendHandover("n3", message)
		time.Sleep(30 * time.Second)
		n3.mu.Lock()
		defer n3.mu.Unlock()
		NewWithT(w.t).Expect(n3.handovers).To(HaveLen(1))
	})
}

// An agent with another gossip key reports its level and readiness in its greeting, so the others do not take
// it for an older agent. They know that its claims do not reach them.
func TestGossipKeepsItsLevelBesideAnotherKey(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		g := NewWithT(w.t)
		n1 := w.start("n1", shell.MembersConfig{Key: key(1)})
		w.start("n2", shell.MembersConfig{Key: key(1)})
		n3 := w.start("n3", shell.MembersConfig{Key: key(2)})
		time.Sleep(20 * time.Second)
		hasNoOlderPeer := HaveField("Older", BeEmpty())
		g.Expect(n1.last()).To(And(hasNoOlderPeer, HaveField("Silent", ConsistOf("n3"))))
		g.Expect(n3.last()).To(And(hasNoOlderPeer, HaveField("Silent", ConsistOf("n1", "n2"))))

		n3.SetReadiness(boundary.Unable)
		time.Sleep(2 * time.Second)
		g.Expect(n1.last().Readiness).To(HaveKeyWithValue("n3", boundary.Unable))
	})
}
