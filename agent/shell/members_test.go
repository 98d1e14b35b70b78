package shell_test

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/onsi/gomega"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/shell"
)

// Sleeps in tests that call onNetwork use virtual time. Each is the time that the agents are allowed.

// A peer refuses connections at first, as if its agent were being replaced at the same time. The loop must not receive
// an event with Joined set until that peer is a member.
func TestGossipWaitsForPeersThatStart(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		n1 := w.start("n1", shell.MembersConfig{})
		time.Sleep(500 * time.Millisecond)
		w.start("n2", shell.MembersConfig{})
		time.Sleep(5 * time.Second)
		n1.expectAlwaysAlive("n1 n2")
	})
}

// A member stops without leaving and comes back within the timeout, as in a rolling update. The other agents treat it
// as alive throughout. A member that calls Leave is removed at once.
func TestGossipDoesNotMissAReplacedMember(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		cfg := shell.MembersConfig{Timeout: 2 * time.Second}
		n1 := w.start("n1", cfg)
		n2 := w.start("n2", cfg)
		time.Sleep(time.Second)
		n2.Close()
		n2 = w.start("n2", cfg)
		time.Sleep(3 * time.Second)
		n1.expectAlwaysAlive("n1 n2")
		n2.Leave()
		time.Sleep(time.Second)
		n1.expectAlive("n1")
	})
}

// A member stops without leaving. It counts as alive while its node answers pings. When the pings fail too, the other
// agents notice within a second.
func TestGossipNoticesADeadNodeAtOnce(t *testing.T) {
	onNetwork(t, 3, func(w *network) {
		cfg := shell.MembersConfig{}
		n1 := w.start("n1", cfg)
		n2 := w.start("n2", cfg)
		w.start("n3", cfg)
		time.Sleep(time.Second)
		n2.Close()
		time.Sleep(5 * time.Second)
		n1.expectAlwaysAlive("n1 n2 n3")
		w.setAnswersPings("n2", false)
		time.Sleep(time.Second)
		n1.expectAlive("n1 n3")
	})
}

// An agent starts before, during or after memberlist's suspicion of a member whose agent has just stopped. It counts
// that member as alive from its first event on.
func TestStartingAgentKnowsAMemberThatHasJustStopped(t *testing.T) {
	for pause := time.Duration(0); pause < time.Second; pause += 50 * time.Millisecond {
		t.Run(pause.String(), func(t *testing.T) {
			onNetwork(t, 3, func(w *network) {
				cfg := shell.MembersConfig{}
				w.start("n1", cfg)
				n3 := w.start("n3", cfg)
				time.Sleep(5 * time.Second)
				n3.Close()
				time.Sleep(pause)
				n2 := w.start("n2", cfg)
				time.Sleep(5 * time.Second)
				n2.expectAlwaysAlive("n1 n2 n3")
			})
		})
	}
}

// A booting node starts to answer pings only after its agent has joined. Its failure is still noticed at once.
func TestGossipWithANodeThatAnswersPingsLater(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		w.setAnswersPings("n2", false)
		n1 := w.start("n1", shell.MembersConfig{Timeout: time.Minute})
		n2 := w.start("n2", shell.MembersConfig{})
		time.Sleep(500 * time.Millisecond)
		w.setAnswersPings("n2", true)
		time.Sleep(2 * time.Second)
		n1.expectAlwaysAlive("n1 n2")
		w.setAnswersPings("n2", false)
		n2.Close()
		time.Sleep(time.Second)
		n1.expectAlive("n1")
	})
}

// A node that was cut off for long is missing until the next interval, unless its agent calls Rejoin.
func TestGossipRejoinsOnRequest(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		cfg := shell.MembersConfig{Rejoin: time.Hour}
		n1 := w.start("n1", cfg)
		n2 := w.start("n2", cfg)
		time.Sleep(time.Second)
		w.setConnected("n2", false)
		time.Sleep(16 * time.Minute)
		w.setConnected("n2", true)
		time.Sleep(5 * time.Second)
		n1.expectAlive("n1")
		n2.Rejoin()
		time.Sleep(2 * time.Second)
		n1.expectAlive("n1 n2")
		n2.expectAlive("n1 n2")
	})
}

// Members and incompatible peers also find each other over real sockets.
func TestMembersOnLoopback(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).AddrPort().Port()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	peers := map[string]netip.Addr{}
	for i, name := range []string{"n1", "n2", "n3", "n4"} {
		peers[name] = netip.AddrFrom4([4]byte{127, 0, 0, byte(i + 1)})
	}
	c := memberlist.DefaultLANConfig()
	c.Name = "n4"
	c.BindAddr = "127.0.0.4"
	c.BindPort = int(port)
	c.LogOutput = io.Discard
	c.AdvertisePort = c.BindPort
	cleartext, err := memberlist.Create(c)
	if err != nil {
		t.Fatal(err)
	}
	defer cleartext.Shutdown()
	var complete atomic.Int32
	for name, key := range map[string]byte{"n1": 1, "n2": 1, "n3": 2} {
		q := shell.NewQueue()
		go q.Run(t.Context())
		counted := false
		m, err := shell.NewMembers(q, shell.MembersConfig{
			Node: name, Bind: netip.AddrPortFrom(peers[name], port), Key: bytes.Repeat([]byte{key}, 32),
			Ping: func(netip.Addr) bool { return true }, Rejoin: time.Second,
		}, func(ev any) {
			if !counted && len(ev.(boundary.MembersEvent).Alive) == len(peers) {
				counted = true
				complete.Add(1)
			}
		}, klog.Background())
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		m.SetPeers(peers)
	}
	g := gomega.NewWithT(t)
	g.Eventually(complete.Load, "2m", "5ms").Should(gomega.BeEquivalentTo(3))
}
