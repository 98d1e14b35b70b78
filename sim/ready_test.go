package sim

import (
	"strings"
	"testing"
	"time"

	"towtank/sim/effects"
	"towtank/sim/packet"
)

// While Open vSwitch rejects the flows that every Pod needs, the agent is not ready and reports why. It logs each
// reason once, however often it retries. It becomes ready when the flows are accepted.
func TestNotReadyWhileRefused(t *testing.T) {
	w := newWorld(t, 1)
	var lines []string
	w.opts.AgentLog = func(e LogEntry) {
		if e.Error {
			lines = append(lines, e.Text)
		}
	}
	n, err := w.AddNode("n1")
	if err != nil {
		t.Fatal(err)
	}
	w.AddFault(n, effects.Fault{Effect: effects.Switch, Count: 1000})
	w.Advance(2 * time.Minute)
	loop := loopOf(n.agent)
	if why := loop.Unready(); loop.Ready() || (!strings.Contains(why, "refused: flow ") &&
		!strings.Contains(why, "refused: group ")) {
		t.Errorf("ready %v: %q", loop.Ready(), why)
	}
	count := map[string]int{}
	for _, l := range lines {
		if strings.Contains(l, "refused") {
			count[l]++
		}
	}
	for l, n := range count {
		if n > 1 {
			t.Errorf("logged %d times: %s", n, l)
		}
	}
	if len(count) == 0 || len(count) > 5 {
		t.Errorf("%d refusals are logged:\n%s", len(count), strings.Join(lines, "\n"))
	}
	w.ClearFaults(n)
	w.Advance(5 * time.Minute)
	if why := loop.Unready(); why != "" {
		t.Errorf("still not ready: %s", why)
	}
}

// If only the flows to another node are rejected, the node keeps serving, but the agent is not ready.
func TestNotReadyWhileAnythingIsRefused(t *testing.T) {
	w := newWorld(t, 1)
	n, err := w.AddNode("n1")
	if err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	w.AddFault(n, effects.Fault{Effect: effects.Switch, Count: 1000})
	if _, err := w.AddNode("n2"); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	loop := loopOf(n.agent)
	if why := loop.Unready(); !strings.HasPrefix(why, "node/n2 was refused: ") || loop.NotServing() != "" {
		t.Errorf("unready: %q, not serving: %q", why, loop.NotServing())
	}
	w.ClearFaults(n)
	w.Advance(5 * time.Minute)
	if why := loop.Unready(); why != "" {
		t.Errorf("still not ready: %s", why)
	}
}

// An orphaned Towtank ipset cannot be deleted while a foreign rule uses it.
func TestNotReadyWhileADeleteIsRefused(t *testing.T) {
	w := newWorld(t, 1, "n1")
	n := w.Nodes()[0]
	settle(t, w)
	exec := func(command string) {
		if _, err := w.Exec(n, command); err != nil {
			t.Fatal(err)
		}
	}
	const rule = "INPUT -m set --match-set TOWTANK-OLD src -j ACCEPT"
	exec("ipset create TOWTANK-OLD hash:ip")
	exec("iptables -A " + rule)
	w.Advance(5 * time.Minute)
	if why := loopOf(n.agent).Unready(); !strings.HasSuffix(why, "TOWTANK-OLD could not be deleted") {
		t.Errorf("unready: %q", why)
	}
	exec("iptables -D " + rule)
	w.Advance(10 * time.Minute)
	if why := loopOf(n.agent).Unready(); why != "" {
		t.Errorf("still not ready: %s", why)
	}
}

// One Service whose health port is in use must not make every agent unready, because that would block a rollout.
func TestReadyThoughAHealthPortIsTaken(t *testing.T) {
	w := newWorld(t, 1, "n1")
	n := w.Nodes()[0]
	n.ns.Listen(packet.ProtoTCP, 32000, func(*packet.Packet) *packet.Packet { return nil })
	if _, err := w.Kube.Apply([]byte(`apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 32000, ports: [{port: 80}]}
`), "web.yaml"); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Minute)
	if status := loopOf(n.agent).Status(); len(status.Quarantined) != 1 || !loopOf(n.agent).Ready() {
		t.Errorf("quarantined: %v, unready: %q", status.Quarantined, loopOf(n.agent).Unready())
	}
}
