package sim

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/sim/effects"
	"towtank/sim/gossip"
)

// A node that is busy wiring 100 Pods takes an Egress IP over within 50 ms of virtual time: Egress does
// not wait for links.
func TestFailoverDuringHundredADDs(t *testing.T) {
	for seed := uint64(1); seed <= 10; seed++ {
		w := newWorld(t, seed, "n1", "n2", "n3")
		for _, n := range []string{"n2", "n3"} {
			if err := w.Kube.ChangeLabels("Node", "", n, map[string]string{"egress": "yes"}, nil); err != nil {
				t.Fatal(err)
			}
		}
		pod(t, w, "default", "client", "n1", map[string]string{"app": "web"})
		if _, err := w.Kube.Apply([]byte(egressYAML), "egress.yaml"); err != nil {
			t.Fatal(err)
		}
		settle(t, w)
		ip := mustAddr("172.18.0.50")
		owner := w.Node("n2")
		heir := w.Node("n3")
		if heir.ns.HasAddress(ip) {
			owner, heir = heir, owner
		}
		w.NodeDown(owner, false)
		// The owner's failure is detected after NodeTimeout. Stop just before that.
		if err := w.Advance(gossip.NodeTimeout - time.Millisecond); err != nil {
			t.Fatal(err)
		}
		for i := range 100 {
			pod(t, w, "default", fmt.Sprintf("p%d", i), heir.name, map[string]string{"app": "db"})
		}
		if err := w.Advance(time.Millisecond); err != nil {
			t.Fatal(err)
		}
		missed := w.Now()
		realised := func() bool { return heir.ns.HasAddress(ip) && heir.announcedSince(missed, ip.String()) }
		if err := w.Await(realised, time.Second); err != nil {
			t.Fatalf("seed %d: not taken over: %v", seed, err)
		}
		if took := w.Now() - missed; took > 50*time.Millisecond {
			t.Errorf("seed %d: taken over after %s, want at most 50ms", seed, took)
		} else {
			t.Logf("seed %d: taken over after %s with %d of 100 Pods wired", seed, took, heir.ipam.Len())
		}
	}
}

// The node of a Pod resolves the MAC of an Egress IP as soon as the status names another holder. The model of the
// switch follows the gratuitous ARP, so no probe can tell; Open vSwitch in userspace may miss it, and goes on sending
// to the dead node.
func TestMovedEgressIPIsResolvedAtOnce(t *testing.T) {
	w := newWorld(t, 1, "n1", "n2", "n3")
	for _, n := range []string{"n2", "n3"} {
		if err := w.Kube.ChangeLabels("Node", "", n, map[string]string{"egress": "yes"}, nil); err != nil {
			t.Fatal(err)
		}
	}
	pod(t, w, "default", "client", "n1", map[string]string{"app": "web"})
	if _, err := w.Kube.Apply([]byte(egressYAML), "egress.yaml"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	ip := mustAddr("172.18.0.50")
	owner := w.Node("n2")
	heir := w.Node("n3")
	if heir.ns.HasAddress(ip) {
		owner, heir = heir, owner
	}
	w.NodeDown(owner, false)
	if err := w.Await(func() bool { return heir.ns.HasAddress(ip) }, time.Second); err != nil {
		t.Fatal(err)
	}
	taken := w.Now()
	resolved := func() bool {
		return slices.ContainsFunc(w.Node("n1").journal, func(e effects.Entry) bool {
			return e.Class == effects.Resolve && e.At.Sub(epoch) >= taken && strings.Contains(e.Text, ip.String())
		})
	}
	if err := w.Await(resolved, 50*time.Millisecond); err != nil {
		t.Errorf("n1 has not resolved %s 50 ms after it moved: %v", ip, err)
	}
}

// The agents do not wait for a node that is deleted and then powered off. They keep announcing their addresses at the
// usual interval.
func TestAnnouncementsAfterANodeIsDeleted(t *testing.T) {
	w := newWorld(t, 1, "n1", "n2")
	if _, err := w.Kube.Apply([]byte(egressYAML), "egress.yaml"); err != nil {
		t.Fatal(err)
	}
	if err := w.Kube.ChangeLabels("Node", "", "n1", map[string]string{"egress": "yes"}, nil); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	if err := w.Kube.Delete("Node", "", "n2"); err != nil {
		t.Fatal(err)
	}
	w.NodeDown(w.Node("n2"), false)
	if err := w.Advance(time.Minute); err != nil {
		t.Fatal(err)
	}
	count := func() (n int) {
		for _, e := range w.Node("n1").journal {
			if e.Class == effects.Announce {
				n++
			}
		}
		return n
	}
	before := count()
	if err := w.Advance(10 * time.Minute); err != nil {
		t.Fatal(err)
	}
	if got := count() - before; got < 9 || got > 11 {
		t.Errorf("%d announcements in 10 minutes, want one a minute", got)
	}
}

// announcedSince reports whether the node has announced ip since the given time. The announcement is the last effect of
// a takeover, after the rules and flows.
func (n *Node) announcedSince(since time.Duration, ip string) bool {
	for _, e := range n.journal {
		recent := e.At.Sub(epoch) >= since
		if e.Class == effects.Announce && recent && strings.HasPrefix(e.Text, ip+" on ") {
			return true
		}
	}
	return false
}
