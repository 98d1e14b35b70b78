package shell_test

import (
	"io"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-logr/logr/funcr"
	"github.com/hashicorp/memberlist"
	. "github.com/onsi/gomega"

	"towtank/agent/shell"
)

// Sleeps in this file use virtual time. Each is the time that the agents are allowed.

const allFourNodes = "n1 n2 n3 n4"

// Clear-text gossip claims that a dead node is alive, and that a live node is dead. The agent ignores both, whether
// they come from a clear-text peer or from a machine that is not a node.
func TestGossipDoesNotBelieveClearText(t *testing.T) {
	onNetwork(t, 4, func(w *network) {
		cfg := shell.MembersConfig{Key: key(1)}
		n1 := w.start("n1", cfg)
		w.start("n2", cfg)
		w.startFirstRelease("n3", nil)
		time.Sleep(20 * time.Second)
		n1.expectAlive("n1 n2 n3")
		n1.mu.Lock()
		n1.joinedEvents = nil
		n1.mu.Unlock()
		for _, claims := range []string{"n2", "n4"} {
			c := memberlist.DefaultLANConfig()
			c.Name = claims
			c.LogOutput = io.Discard
			c.Transport = w.listenAt(netip.MustParseAddr("10.0.9.9"))
			liar, err := memberlist.Create(c)
			if err != nil {
				t.Fatal(err)
			}
			if n, _ := liar.Join([]string{"10.0.0.1:10351"}); n > 0 {
				t.Error("n1 let a machine join in clear text")
			}
			if _, err := liar.Join([]string{"10.0.0.3:10351"}); err != nil {
				t.Error(err)
			}
			time.Sleep(10 * time.Second)
			_, _ = liar.Leave(time.Second), liar.Shutdown()
			time.Sleep(10 * time.Second)
		}
		n1.SetPeers(w.peers)
		time.Sleep(5 * time.Second)
		n1.expectAlwaysAlive("n1 n2 n3")
	})
}

// Agents with different keys, without a key, or in clear text treat each other as alive, and notice when a node dies.
func TestGossipCountsIncompatiblePeers(t *testing.T) {
	for name, n4cfg := range map[string]shell.MembersConfig{
		"two keys": {Key: key(2)}, "no key yet": {Keys: t.TempDir()}, "clear text": {},
	} {
		t.Run(name, func(t *testing.T) {
			onNetwork(t, 4, func(w *network) {
				one, two := shell.MembersConfig{Key: key(1)}, shell.MembersConfig{Key: key(2)}
				all := []*member{w.start("n1", one), w.start("n2", one), w.start("n3", two), w.start("n4", n4cfg)}
				time.Sleep(20 * time.Second)
				// Two agents are replaced at once, and one starts late. Only incompatible peers know that the late one
				// is still alive.
				all[2].Close()
				all[3].Close()
				time.Sleep(2 * time.Second)
				all[3] = w.start("n4", n4cfg)
				time.Sleep(8 * time.Second)
				all[2] = w.start("n3", two)
				time.Sleep(20 * time.Second)
				for _, m := range all {
					m.expectAlwaysAlive(allFourNodes)
				}
				all[3].Close()
				w.setAnswersPings("n4", false)
				time.Sleep(2 * time.Second)
				all[0].expectAlive("n1 n2 n3")
				time.Sleep(20 * time.Second)
				w.setAnswersPings("n4", true)
				w.start("n4", n4cfg)
				time.Sleep(time.Second)
				all[0].expectAlive(allFourNodes)
			})
		})
	}
}

// An agent of the first release is reported as older, whether it shares the key, has another one, or has none.
func TestGossipReportsOlderAgents(t *testing.T) {
	for name, theirKey := range map[string][]byte{"same key": key(1), "another key": key(2), "clear text": nil} {
		t.Run(name, func(t *testing.T) {
			onNetwork(t, 2, func(w *network) {
				g := NewWithT(w.t)
				cfg := shell.MembersConfig{Key: key(1)}
				old := w.startFirstRelease("n2", theirKey)
				n1 := w.start("n1", cfg)
				time.Sleep(time.Minute)
				n1.expectAlwaysAlive("n1 n2")
				g.Expect(n1.last().Older).To(ConsistOf("n2"))

				g.Expect(old.Shutdown()).To(Succeed())
				w.start("n2", cfg)
				time.Sleep(5 * time.Second)
				g.Expect(n1.last()).To(And(HaveField("Older", BeEmpty()), HaveField("Silent", BeEmpty())))
			})
		})
	}
}

// After a stall, an agent answers over TCP before it is a member again. That says nothing about its key, and
// stays out of the default log.
func TestGossipDoesNotBlameKeysAfterAStall(t *testing.T) {
	onNetwork(t, 4, func(w *network) {
		var met atomic.Int32
		w.log = funcr.New(func(_, line string) {
			if strings.Contains(line, "answers over TCP") {
				met.Add(1)
			}
			if strings.Contains(line, "does not share") || !strings.Contains(line, `"level"=2`) {
				w.t.Error(line)
			}
		}, funcr.Options{Verbosity: 2})
		for name := range strings.FieldsSeq(allFourNodes) {
			w.start(name, shell.MembersConfig{Key: key(1)})
		}
		// n1 stalls until an agent gives up on its gossip, which shows in a ping. Gossip may then be faster than the
		// greeting, so the stall is repeated. The sleeps are in virtual time.
		n1 := w.at[w.peers["n1"]]
		for stalls := 0; stalls < 50 && met.Load() == 0; stalls++ {
			time.Sleep(10 * time.Second)
			n1.paused.Store(true)
			w.pinged.take(n1.addr)
			for i := 0; i < 3000 && w.pinged.take(n1.addr) == 0; i++ {
				time.Sleep(10 * time.Millisecond)
			}
			n1.paused.Store(false)
			time.Sleep(time.Second)
		}
		if met.Load() == 0 {
			w.t.Error("no agent was met over TCP, so the test shows nothing")
		}
	})
}

func TestGossipLogsDifferentKeysOnce(t *testing.T) {
	onNetwork(t, 2, func(w *network) {
		w.start("n2", shell.MembersConfig{Key: key(2)})
		var lines atomic.Int32
		w.log = funcr.New(func(_, line string) {
			if strings.Contains(line, "gossip keys") {
				lines.Add(1)
			}
		}, funcr.Options{})
		w.start("n1", shell.MembersConfig{Key: key(1)})
		for _, want := range []int32{0, 1, 1} {
			time.Sleep(90 * time.Second) // on virtual time
			if got := lines.Load(); got != want {
				w.t.Errorf("the log has %d warnings, want %d", got, want)
			}
		}
	})
}
