package check

import (
	"testing"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim"
	"towtank/sim/kube"
)

const isolation = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
`

// policed returns a world with that policy, and what is found at its effects.
func policed(t *testing.T) (*sim.World, *Checker, *[]Result) {
	t.Helper()
	w, c := world(t, 1)
	got := &[]Result{}
	w.AfterEffect = func() { *got = append(*got, c.AtStep()...) }
	apply(t, w, isolation)
	settle(t, w)
	none(t, "with a policy", append(*got, c.AfterSettle()...))
	return w, c, got
}

// without deletes the flows of a table behind the agent's back.
func without(n *sim.Node, table uint8, keep func(*openflow.Flow) bool) {
	for _, o := range n.Switch().Dump() {
		if f, ok := o.(*openflow.Flow); ok && f.Table() == table && !keep(f) {
			n.Switch().ApplyBundle([]datapath.Op{{Old: f}})
		}
	}
}

const ingressNetworkPolicy = 95

func tryAll(c *Checker) []Result {
	c.tryPolicies(200, nil)
	return c.noticed()
}

func TestLeak(t *testing.T) {
	w, c, _ := policed(t)
	without(w.Node("n2"), ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() == 0 })
	fails(t, tryAll(c), 8, "n2",
		"passes, though no state that the node was told of allows it: NetworkPolicy default/web")
}

func TestAllowedIsDropped(t *testing.T) {
	w, c, _ := policed(t)
	without(w.Node("n2"), ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() <= 100 })
	fails(t, tryAll(c), 8, "n2", "is dropped, though every state that the node was told of allows it")
}

// An agent that has not listed the policies yet knows none. That is no licence.
func TestNoStateBeforeSync(t *testing.T) {
	w, c, got := policed(t)
	n := w.Node("n2")
	if err := w.Watch(n, "hold", []kube.Kind{kube.KindNetworkPolicy}, 0); err != nil {
		t.Fatal(err)
	}
	if err := w.AgentOp(n, "restart"); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	none(t, "restarted", append(*got, tryAll(c)...))
	without(n, ingressNetworkPolicy, func(f *openflow.Flow) bool { return f.Priority() == 0 })
	fails(t, tryAll(c), 8, "n2", "passes")
}

// Until the agent is done with a change, both verdicts are right; after that, one.
func TestStatesSinceIdle(t *testing.T) {
	w, c, got := policed(t)
	n := w.Node("n2")
	flows := n.Switch().Dump()
	if err := w.Kube.Delete(kube.KindNetworkPolicy, "default", "web"); err != nil {
		t.Fatal(err)
	}
	w.AfterEffect = func() { *got = append(*got, tryAll(c)...) }
	settle(t, w)
	none(t, "while the policy goes", *got)
	var ops []datapath.Op
	for _, o := range flows {
		if o.Kind() == datapath.KindFlow {
			ops = append(ops, datapath.Op{New: o})
		}
	}
	n.Switch().ApplyBundle(ops)
	fails(t, tryAll(c), 8, "n2", "is dropped")
}
