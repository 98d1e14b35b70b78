package judge

import (
	"testing"
	"time"

	"towtank/agent/boundary"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

func isTableMiss(f *openflow.Flow) bool { return f.Priority() == 0 }

// A held watch keeps the node from being quiet, so only the readiness invariant checks it.
func TestReadyWithoutForwarding(t *testing.T) {
	const root, serviceLB = 0, 33
	for table, want := range map[uint8]string{root: "does not reach its Pod", serviceLB: "silence"} {
		w, c := quietWorld(t)
		n := w.Node("n2")
		if err := w.Watch(n, "hold", []kube.Kind{kube.KindEgress}, 0); err != nil {
			t.Fatal(err)
		}
		check := func() []invariant.Result {
			for range 20 {
				c.Nodes.CheckHealth(n, true)
			}
			return c.Judge.Take()
		}
		expectNoFailures(t, "with a held watch", check())
		deleteFlows(n, table, isTableMiss)
		expectFailure(t, check(), 9, "n2", want)
	}
}

func TestWrongStatus(t *testing.T) {
	w, c := quietWorld(t)
	empty, err := w.AddNode("n4")
	if err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	full := w.Node("n1")
	failure := &boundary.CNIError{Code: 51, Msg: "planted"}
	// The agent's real CNI STATUS must pass the check, and the opposite status, planted, must fail it.
	expectWrongStatus := func(n *sim.Node, planted *boundary.CNIError, want string) {
		t.Helper()
		c.Nodes.CheckHealth(n, true)
		expectNoFailures(t, want, c.Judge.Take())
		j := &invariant.Judge{}
		j.Record(&invariant.Rule{Number: 10}, c.Nodes.JudgeStatus(n, planted))
		expectFailure(t, j.Take(), 10, n.Name(), want)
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
	expectWrongStatus(empty, failure, "says that it is ready")
	expectWrongStatus(full, failure, "says that it is ready")
	for _, n := range []*sim.Node{full, empty} {
		if err := w.OVSOp(n, "kill"); err != nil {
			t.Fatal(err)
		}
	}
	for _, d := range []time.Duration{9 * time.Second, 2 * time.Second} {
		if err := w.Advance(d); err != nil {
			t.Fatal(err)
		}
		expectWrongStatus(empty, nil, "Open vSwitch is down")
		if d > 2*time.Second {
			expectWrongStatus(full, failure, "would be evicted")
		}
	}
	expectWrongStatus(full, nil, "has been down for 10s")
	both(w.AgentOp, "kill")
	expectWrongStatus(full, failure, "would be evicted")
	expectWrongStatus(empty, nil, "the agent is down")
}

// The test renames the policy in the checker's copy only, so the verdicts agree and the reasons for a denial do not.
func TestWrongReason(t *testing.T) {
	w, c, _ := worldWithPolicy(t)
	expectNoFailures(t, "with the true name", samplePolicies(c))
	policies := w.Node("n2").Told().Policies
	policies["default/other"] = policies["default/web"]
	delete(policies, "default/web")
	expectFailure(t, samplePolicies(c), 11, "n2", `["NetworkPolicy default/web"]`)
}

// The API's copy of a tenant's Service is changed in place, after the agent has programmed it and without an event.
// The node then behaves as if the tenant had been allowed to take the ClusterIP of another namespace.
func TestOtherNamespaceTakesAddress(t *testing.T) {
	w, c := quietWorld(t)
	apply(t, w, `
{apiVersion: v1, kind: Namespace, metadata: {name: tenant}}
---
{apiVersion: v1, kind: Service, metadata: {name: thief, namespace: tenant}, spec: {ports: [{port: 80}]}}`)
	settle(t, w)
	check := func() []invariant.Result {
		for range 20 {
			c.Connections.CheckTenants()
		}
		return c.Judge.Take()
	}
	expectNoFailures(t, "with a harmless tenant", check())
	services := w.Node("n1").Told().Services
	own := &services["default/plain"].Spec
	thief := &services["tenant/thief"].Spec
	own.ClusterIP = thief.ClusterIP
	own.ClusterIPs = thief.ClusterIPs
	thief.ExternalIPs = thief.ClusterIPs
	thief.ClusterIP = "10.96.9.9"
	thief.ClusterIPs = []string{"10.96.9.9"}
	expectFailure(t, check(), 12, "n1", "judged by the objects of default alone")
}
