package node

import (
	"fmt"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/datapath"
	"towtank/internal/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// keyedObject is an object with its key, which some kinds have to build.
type keyedObject struct {
	key datapath.Key
	obj datapath.Object
}

// dump returns the objects of ours on a node: those of the switch, then those of the host, each sorted.
func dump(n *sim.Node) []keyedObject {
	sw := n.Switch().Dump()
	host := n.Netns().Dump()
	out := make([]keyedObject, 0, len(sw)+len(host))
	for _, list := range [][]datapath.Object{sw, host} {
		for _, o := range list {
			out = append(out, keyedObject{o.Key(), o})
		}
	}
	return out
}

// checkState checks a node if anything has happened to it since the last time. It reports whether the node has the desired
// state: if not, a restart would repair it.
func (c *Checker) checkState(n *sim.Node) bool {
	s := c.recordOf(n)
	now := nodeVersion{life: n.Life(), effects: n.Effects(), hand: n.HandVersion(), facts: s.factEvents,
		pending: n.Store().PendingCount()}
	if s.known && now == s.comparedAt {
		return true
	}
	s.comparedAt = now
	have := dump(n)
	name := n.Name()
	differences, unowned := compare(n.Store(), have)
	c.judge.Decide(desiredRule, invariant.Listed(name, "the dump is not what is wanted", differences))
	c.judge.Decide(ownerRule, invariant.Listed(name, "objects of ours without an owner", unowned))
	c.judge.Decide(ownerRule, invariant.Listed(name, "flows and groups that name what is not there", dangling(n, have)))
	c.checkForeign(n)
	return len(differences)+len(unowned) == 0
}

// compare compares what a Store wants with a dump. A dump that equals what is wanted and known is one
// after which an audit has nothing to write.
func compare(s *datapath.Store, have []keyedObject) (differences, unowned []string) {
	for _, h := range have {
		want := s.Wanted(h.key)
		if want == nil {
			unowned = append(unowned, describe(h.obj))
			continue
		}
		if !sameObject(want, h.obj) {
			differences = append(differences, "wanted:  "+describe(want)+"\n  is:      "+describe(h.obj))
		} else if known := s.Known(h.key); known == nil || !sameObject(known, h.obj) {
			differences = append(differences, "an audit would find: "+describe(h.obj))
		}
	}
	if s.Len() != len(have) || len(unowned) > 0 {
		installed := make(map[datapath.Key]bool, len(have))
		for _, h := range have {
			installed[h.key] = true
		}
		lacks := func(k datapath.Key) bool { return !datapath.IsEffect(k.Kind) && !installed[k] }
		for _, o := range s.DesiredWhere(lacks) {
			differences = append(differences, "missing: "+describe(o))
		}
	}
	if n := s.PendingCount(); n > 0 && len(differences) == 0 {
		differences = append(differences, fmt.Sprintf("%d objects are pending", n))
		for _, op := range s.Pending(nil) {
			differences = append(differences, "pending: "+op.String())
		}
	}
	return differences, unowned
}

// sameObject compares the texts of objects only if it must: they take long to write.
func sameObject(a, b datapath.Object) bool { return a == b || a.String() == b.String() }

func describe(o datapath.Object) string { return string(o.Kind()) + " " + o.String() }

func dangling(n *sim.Node, have []keyedObject) []string {
	ports := map[uint32]bool{}
	for _, p := range n.Switch().Ports() {
		if p.OFPort != 0 {
			ports[p.OFPort] = true
		}
	}
	objs := make([]datapath.Object, len(have))
	for i, h := range have {
		objs[i] = h.obj
	}
	return Dangling(objs, ports)
}

// checkForeign compares what is foreign on a node with what was there when somebody last changed it by hand.
func (c *Checker) checkForeign(n *sim.Node) {
	s := c.recordOf(n)
	now := c.withoutProgram(n, n.Foreign())
	switch {
	case !s.known:
	case s.handVersion != n.HandVersion():
		c.judge.Skip(foreignRule, typedCommand)
	case slices.Equal(s.foreign, now):
		c.judge.Pass(foreignRule)
	default:
		changes := Changes(s.foreign, now)
		if len(changes) == 0 {
			changes = append(changes, "they are in another order")
		}
		c.judge.Decide(foreignRule, invariant.Listed(n.Name(), "foreign objects changed", changes))
	}
	s.foreign, s.handVersion, s.known = now, n.HandVersion(), true
}

// checkRestart checks what a restart of the agent would write, if anything has happened since the last check. It reports
// whether it has.
func (c *Checker) checkRestart(n *sim.Node) bool {
	s := c.recordOf(n)
	now := restartVersion{nodeVersion: s.comparedAt, apiVersion: c.world.Kube.Version(), alive: strings.Join(n.Told().Alive, ",")}
	if now == s.dryRestartedAt || n.Unquiet() != "" {
		return false
	}
	s.dryRestartedAt = now
	c.judge.Decide(restartRule, c.restartFailure(n))
	return true
}

func (c *Checker) restartFailure(n *sim.Node) *invariant.Failure {
	if wrong := c.diffReceivedAgainstAPI(n); len(wrong) > 0 {
		return invariant.Listed(n.Name(), "what the node has received is not what the API server has", wrong)
	}
	ops, err := n.DryRestart()
	if err != nil {
		return invariant.Failf(n.Name(), "a restart would fail: %v", err)
	}
	lines := make([]string, len(ops))
	for i, op := range ops {
		lines[i] = op.String()
	}
	return invariant.Listed(n.Name(), "a restart would write", lines)
}

// diffReceivedAgainstAPI compares the Pods and Namespaces that a quiet node has to believe in with those of the API. The other
// invariants judge by that belief, and would pass an agent that shares a mistake with the rule for it.
func (c *Checker) diffReceivedAgainstAPI(n *sim.Node) []string {
	if !n.CaughtUp() {
		return nil
	}
	var want, have []string
	text := func(o metav1.Object) string {
		return path.Join(o.GetNamespace(), o.GetName()) + " " + string(o.GetUID()) + " at " + o.GetResourceVersion()
	}
	for _, o := range c.world.Kube.List(kube.KindPod) {
		if pod := o.(*corev1.Pod); pod.Spec.NodeName == n.Name() {
			want = append(want, text(pod))
		}
	}
	for _, o := range c.world.Kube.List(kube.KindNamespace) {
		want = append(want, text(o.(*corev1.Namespace)))
	}
	for _, pod := range n.Told().Pods { //determinism:ignore they are sorted below
		have = append(have, text(pod))
	}
	for _, namespace := range n.Told().Namespaces { //determinism:ignore they are sorted below
		have = append(have, text(namespace))
	}
	slices.Sort(want)
	slices.Sort(have)
	if slices.Equal(want, have) {
		return nil
	}
	return Changes(want, have)
}
