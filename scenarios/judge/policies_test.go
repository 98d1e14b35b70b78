package judge

import (
	"fmt"
	"strings"
	"testing"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/effects"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/packet"
)

const isolation = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
`

// worldWithPolicy returns a world with the NetworkPolicy isolation, its Checker, and a list that collects the failures
// found after each write of an agent.
func worldWithPolicy(t *testing.T) (*sim.World, *Checker, *[]invariant.Result) {
	t.Helper()
	w, c := newWorld(t, 1)
	got := &[]invariant.Result{}
	w.AfterEffect = func() { *got = append(*got, c.AtStep()...) }
	apply(t, w, isolation)
	settle(t, w)
	expectNoFailures(t, "with a policy", append(*got, c.AfterSettle()...))
	return w, c, got
}

// deleteFlows deletes the flows of table for which keep returns false, without the agent's knowledge.
func deleteFlows(n *sim.Node, table uint8, keep func(*openflow.Flow) bool) {
	for _, o := range n.Switch().Dump() {
		if f, ok := o.(*openflow.Flow); ok && f.Table() == table && !keep(f) {
			n.Switch().ApplyBundle([]datapath.Op{{Old: f}})
		}
	}
}

const ingressNetworkPolicy = 95

func samplePolicies(c *Checker) []invariant.Result {
	c.Policies.Try(200, nil)
	return c.Judge.Take()
}

func TestLeak(t *testing.T) {
	w, c, _ := worldWithPolicy(t)
	deleteFlows(w.Node("n2"), ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() == 0 })
	expectFailure(t, samplePolicies(c), 8, "n2",
		"passes, though no state that the node was told of allows it: NetworkPolicy default/web")
}

func TestAllowedIsDropped(t *testing.T) {
	w, c, _ := worldWithPolicy(t)
	deleteFlows(w.Node("n2"), ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() <= 100 })
	expectFailure(t, samplePolicies(c), 8, "n2", "is dropped, though every state that the node was told of allows it")
}

// A restarted agent that has not listed the policies yet knows of none. Its node must still enforce them.
func TestNoStateBeforeSync(t *testing.T) {
	w, c, got := worldWithPolicy(t)
	n := w.Node("n2")
	if err := w.Watch(n, "hold", []kube.Kind{kube.KindNetworkPolicy}, 0); err != nil {
		t.Fatal(err)
	}
	if err := w.AgentOp(n, "restart"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	expectNoFailures(t, "restarted", append(*got, samplePolicies(c)...))
	deleteFlows(n, ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() == 0 })
	expectFailure(t, samplePolicies(c), 8, "n2", "passes")
}

// While the agent processes a policy change, both the old and the new verdict are correct. Afterwards, only the new one
// is.
func TestStatesSinceIdle(t *testing.T) {
	w, c, got := worldWithPolicy(t)
	n := w.Node("n2")
	flows := n.Switch().Dump()
	if err := w.Kube.Delete(kube.KindNetworkPolicy, "default", "web"); err != nil {
		t.Fatal(err)
	}
	w.AfterEffect = func() { *got = append(*got, samplePolicies(c)...) }
	settle(t, w)
	expectNoFailures(t, "while the policy goes", *got)
	var ops []datapath.Op
	for _, o := range flows {
		if o.Kind() == datapath.KindFlow {
			ops = append(ops, datapath.Op{New: o})
		}
	}
	n.Switch().ApplyBundle(ops)
	expectFailure(t, samplePolicies(c), 8, "n2", "is dropped")
}

// Many policies select one Pod and arrive at once, so a connection must be checked against as many states as there are
// policies. Each evaluation of a rule allocates, so allocations measure the checker's work.
func TestCostIsLinearInPolicies(t *testing.T) {
	cost := func(policies int) float64 {
		w, c, _ := worldWithPolicy(t)
		var manifests strings.Builder
		for i := range policies {
			fmt.Fprintf(&manifests, `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p%d},
 spec: {podSelector: {}, ingress: [{ports: [{port: %d}]}]}}
`, i, 10000+i)
		}
		n := w.Node("n2")
		w.AddFault(n, effects.Fault{Effect: effects.Switch, Count: 1000, Mode: effects.Refuse})
		w.AfterEffect = nil
		apply(t, w, manifests.String())
		settle(t, w)
		if states := c.Policies.EarlierStates(n); states < policies {
			t.Fatalf("the node has %d earlier states, want %d", states, policies)
		}
		from, _ := w.PodSource("default/x")
		to, _ := w.PodSource("default/b")
		x := netpol.Connection{From: netpol.End{Addr: from.Addr(false)}, To: netpol.End{Addr: to.Addr(false)},
			Port:  8080,
			Proto: netpol.Protocol(packet.ProtoTCP)}
		return testing.AllocsPerRun(1, func() {
			if c.Policies.MayAllow(n, netpol.Ingress, x) {
				t.Error("a state allows what none of the policies does")
			}
		})
	}
	if few, many := cost(40), cost(160); many > 5*few {
		t.Errorf("one verdict takes %.0f allocations with 40 policies, and %.0f with 160", few, many)
	}
}

// dryRestartAll simulates a restart of every agent without writing anything, and returns the failures.
func dryRestartAll(w *sim.World, c *Checker) []invariant.Result {
	w.Node("n1").ByHand()
	c.Nodes.AfterSettle(len(w.Nodes()))
	return c.Judge.Take()
}

// The test simulates an agent that has lost an event. Its tables agree with its flows, so only a dry restart from the
// objects that were delivered to it shows the difference.
func TestDryRestartUsesReceivedObjects(t *testing.T) {
	w, c := quietWorld(t)
	received := w.Node("n1").Told()
	lost := received.Services["default/plain"].DeepCopy()
	lost.Spec.Ports[0].Port = 81
	received.Services["default/plain"] = lost
	expectFailure(t, dryRestartAll(w, c), 1, "n1", "a restart would write")
}

func TestReceivedObjectsAreComparedWithAPI(t *testing.T) {
	w, c := quietWorld(t)
	delete(w.Node("n1").Told().Pods, "default/x")
	expectFailure(t, dryRestartAll(w, c), 1, "n1", "is not what the API server has")
}
