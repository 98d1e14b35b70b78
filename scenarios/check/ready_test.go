package check

import (
	"strings"
	"testing"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath/openflow"
	"towtank/sim"
	"towtank/sim/kube"
)

func isTableMiss(f *openflow.Flow) bool { return f.Priority() == 0 }

// The node is not quiet, so no other invariant looks at it.
func TestReadyWithoutForwarding(t *testing.T) {
	const root, serviceLB = 0, 33
	for table, want := range map[uint8]string{root: "does not reach its Pod", serviceLB: "silence"} {
		w, c := quiet(t)
		n := w.Node("n2")
		if err := w.Watch(n, "hold", []kube.Kind{kube.KindEgress}, 0); err != nil {
			t.Fatal(err)
		}
		look := func() []Result {
			for range 20 {
				c.rules.Nodes.Healthy(n, true)
			}
			return c.rules.Judge.Take()
		}
		none(t, "with a held watch", look())
		without(n, table, isTableMiss)
		fails(t, look(), 9, "n2", want)
	}
}

func TestWrongStatus(t *testing.T) {
	w, c := quiet(t)
	empty, err := w.AddNode("n4")
	if err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	full := w.Node("n1")
	failure := &boundary.CNIError{Code: 51, Msg: "planted"}
	// The true answer has to pass, and the opposite one has to be found.
	only := func(n *sim.Node, planted *boundary.CNIError, want string) {
		t.Helper()
		c.rules.Nodes.Healthy(n, true)
		none(t, want, c.rules.Judge.Take())
		if got := c.rules.Nodes.WrongStatus(n, planted); !strings.Contains(got, want) {
			t.Errorf("%s: found %q, want %q", n.Name(), got, want)
		}
	}
	both := func(do func(*sim.Node, string) error, op string) {
		t.Helper()
		for _, n := range []*sim.Node{full, empty} {
			if err := do(n, op); err != nil {
				t.Fatal(err)
			}
		}
		w.Step(100)
	}
	only(empty, failure, "says that it is ready")
	only(full, failure, "says that it is ready")
	for _, n := range []*sim.Node{full, empty} {
		if err := w.OVSOp(n, "kill"); err != nil {
			t.Fatal(err)
		}
	}
	for _, d := range []time.Duration{9 * time.Second, 2 * time.Second} {
		if err := w.Advance(d); err != nil {
			t.Fatal(err)
		}
		only(empty, nil, "Open vSwitch is down")
		if d > 2*time.Second {
			only(full, failure, "would be evicted")
		}
	}
	only(full, nil, "has been down for 10s")
	both(w.AgentOp, "kill")
	only(full, failure, "would be evicted")
	only(empty, nil, "the agent is down")
}

// The record has the policy under another name than the agent, so the verdicts agree and the reasons do not.
func TestWrongReason(t *testing.T) {
	w, c, _ := policed(t)
	none(t, "with the true name", tryAll(c))
	policies := w.Node("n2").Told().Policies
	policies["default/other"] = policies["default/web"]
	delete(policies, "default/web")
	fails(t, tryAll(c), 11, "n2", `["NetworkPolicy default/web"]`)
}

// The API's copy of a tenant's Service is changed in place, after the agent has programmed it and without an event.
// The node then behaves as if the tenant had been allowed to take the ClusterIP of another namespace.
func TestOtherNamespaceTakesAddress(t *testing.T) {
	w, c := quiet(t)
	apply(t, w, `
{apiVersion: v1, kind: Namespace, metadata: {name: tenant}}
---
{apiVersion: v1, kind: Service, metadata: {name: thief, namespace: tenant}, spec: {ports: [{port: 80}]}}`)
	settle(t, w)
	look := func() []Result {
		for range 20 {
			c.rules.Connections.Tenants()
		}
		return c.rules.Judge.Take()
	}
	none(t, "with a harmless tenant", look())
	services := w.Node("n1").Told().Services
	own := &services["default/plain"].Spec
	thief := &services["tenant/thief"].Spec
	own.ClusterIP, own.ClusterIPs, thief.ExternalIPs = thief.ClusterIP, thief.ClusterIPs, thief.ClusterIPs
	thief.ClusterIP = "10.96.9.9"
	thief.ClusterIPs = []string{"10.96.9.9"}
	fails(t, look(), 12, "n1", "judged by the objects of default alone")
}
