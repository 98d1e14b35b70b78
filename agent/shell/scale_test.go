package shell_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"towtank/agent/shell"
)

// Sleeps in this file use virtual time. Each is the time that the agents are allowed.

const clusterSize = 40

// startAgents starts the given number of agents on n1, n2 and so on, and waits until they have joined.
func (w *network) startAgents(agents int) (all []*member) {
	for i := range agents {
		all = append(all, w.start(fmt.Sprint("n", i+1), shell.MembersConfig{}))
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(4 * time.Second)
	return all
}

// A starting agent learns all members by joining only a few of them, and posts only a few events to its loop.
func TestGossipJoinsAFew(t *testing.T) {
	onNetwork(t, clusterSize, func(w *network) {
		last := fmt.Sprint("n", clusterSize)
		addr := w.peers[last]
		delete(w.peers, last)
		all := w.startAgents(clusterSize - 1)
		w.peers[last] = addr
		w.dialled.take(addr)
		m := w.start(last, shell.MembersConfig{})
		time.Sleep(time.Second)
		for _, o := range all {
			o.SetPeers(w.peers)
		}
		time.Sleep(time.Second)
		for _, o := range append(all, m) {
			if got := len(o.last().Alive); got != clusterSize {
				t.Errorf("%s counts %d members, want %d", o.name, got, clusterSize)
			}
		}
		if got := w.dialled.take(addr); got > 5 {
			t.Errorf("the new agent made %d connections, want a few", got)
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.events > 8 {
			t.Errorf("its loop was told %d times who is alive, want a few", m.events)
		}
	})
}

// While an agent is down, the other agents take turns to ping its node. When the node is switched off, all must still
// notice within a second, or two of them might hold the same address.
func TestGossipPingsInTurns(t *testing.T) {
	onNetwork(t, clusterSize, func(w *network) {
		all := w.startAgents(clusterSize)
		all[0].Close()
		time.Sleep(3 * time.Second)
		w.pinged.take(w.peers["n1"])
		time.Sleep(2 * time.Second)
		// All 39 agents would ping 390 times; 100 are expected, with a standard deviation of 9.
		if got := w.pinged.take(w.peers["n1"]); got < 40 || got > 160 {
			t.Errorf("the node was pinged %d times in 2 s, want about 100", got)
		}
		counted := func(want bool) {
			t.Helper()
			for _, m := range all[1:] {
				if slices.Contains(m.last().Alive, "n1") != want {
					t.Errorf("%s counts n1: %t", m.name, !want)
				}
			}
		}
		counted(true)
		w.setAnswersPings("n1", false)
		time.Sleep(500 * time.Millisecond) // real pings take another 0.4 s to fail
		counted(false)
	})
}

// addrCounter counts events by IP address.
type addrCounter struct {
	w *network
	n map[netip.Addr]int
}

func (t addrCounter) add(a netip.Addr) {
	t.w.mu.Lock()
	defer t.w.mu.Unlock()
	t.n[a]++
}

// take returns the count for a, and resets it.
func (t addrCounter) take(a netip.Addr) int {
	t.w.mu.Lock()
	defer t.w.mu.Unlock()
	defer delete(t.n, a)
	return t.n[a]
}
