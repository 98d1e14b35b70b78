package sim

import (
	"slices"
	"testing"
	"time"

	"towtank/sim/effects"
	"towtank/sim/kube"
)

// timeUntilReady runs the world until the node's agent is ready and idle, and returns the virtual time that this took.
func timeUntilReady(t *testing.T, w *World, n *Node, limit time.Duration) time.Duration {
	t.Helper()
	from := w.Now()
	if err := w.Await(func() bool { return loopOf(n.agent).Ready() && loopOf(n.agent).Idle() }, limit); err != nil {
		t.Fatal(err)
	}
	return w.Now() - from
}

// Open vSwitch sets the gateway's device down and up when it assigns its MAC address. If that races with the agent
// setting the device up, it can stay down. The agent must notice this at any moment, and retry the rejected writes
// without a backoff.
func TestGatewayGoesDownAtStart(t *testing.T) {
	const step = 200 * time.Microsecond
	for _, down := range []time.Duration{step, 0} { // 0 leaves it down
		for at, idle := time.Duration(0), false; !idle; at += step {
			w := newWorld(t, 1, "n1", "n2")
			n := w.Node("n1")
			setUp := func() bool {
				return slices.ContainsFunc(n.journal, func(e effects.Entry) bool { return e.Class == effects.Link })
			}
			if err := w.Await(setUp, time.Second); err != nil {
				t.Fatal(err)
			}
			w.Advance(at)
			idle = loopOf(n.agent).Idle()
			run := func(command string) {
				if _, err := w.Exec(n, command); err != nil {
					t.Fatal(err)
				}
			}
			run("ip link set gw0 down")
			if down > 0 {
				w.Advance(down)
				run("ip link set gw0 up")
			}
			if took := timeUntilReady(t, w, n, 2*time.Minute); took > 500*time.Millisecond {
				t.Errorf("down for %s, %s after the agent set it up: ready %s later", down, at, took)
			}
		}
	}
}

// The node is ready soon after its last source has synced, whichever source that is.
func TestReadyAfterTheLastSource(t *testing.T) {
	for _, late := range []struct {
		what       string
		hold, give func(w *World, n *Node) error
	}{
		{"Open vSwitch",
			func(w *World, n *Node) error { return w.OVSOp(n, "kill") },
			func(w *World, n *Node) error { return w.OVSOp(n, "start") }},
		{"the numbers of the ports",
			func(w *World, n *Node) error {
				w.AddFault(n, effects.Fault{Effect: effects.Ports, Mode: effects.Late})
				return nil
			},
			func(w *World, n *Node) error { w.ClearFaults(n); return nil }},
		{"Nodes",
			func(w *World, n *Node) error { return w.Watch(n, "hold", []kube.Kind{kube.KindNode}, 0) },
			func(w *World, n *Node) error { return w.Watch(n, "release", []kube.Kind{kube.KindNode}, 0) }},
		{"the API",
			func(w *World, n *Node) error { return w.Watch(n, "hold", nil, 0) },
			func(w *World, n *Node) error { return w.Watch(n, "release", nil, 0) }},
	} {
		w := newWorld(t, 1)
		w.OnNode("n1", func(n *Node) {
			if err := late.hold(w, n); err != nil {
				t.Fatal(err)
			}
		})
		n, err := w.AddNode("n1")
		if err != nil {
			t.Fatal(err)
		}
		w.Advance(40 * time.Second)
		if loopOf(n.agent).Ready() && loopOf(n.agent).Idle() {
			t.Errorf("%s: the node was ready without", late.what)
		}
		if err := late.give(w, n); err != nil {
			t.Fatal(err)
		}
		if took := timeUntilReady(t, w, n, 2*time.Minute); took > 2*time.Second {
			t.Errorf("%s: the node was ready %s later", late.what, took)
		}
	}
}
