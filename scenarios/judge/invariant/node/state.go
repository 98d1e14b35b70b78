package node

import (
	"fmt"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/lib/lists"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// keyedObject is a datapath object with its precomputed key. Some kinds of objects would otherwise build the key on
// every use.
type keyedObject struct {
	key datapath.Key
	obj datapath.Object
}

// dump returns the objects that Towtank has installed on node n: first the sorted objects of the switch, then the
// sorted objects of the host.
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

// checkState checks that node n has exactly its agent's desired state, and that the objects of other software are
// unchanged (invariants 1 and 2). It returns false if it finds that the node differs from its desired state. If nothing
// has happened to the node since the last call, it skips the checks and returns true.
func (c *Checker) checkState(n *sim.Node) bool {
	s := c.recordOf(n)
	now := nodeVersion{life: n.Life(), effects: n.Effects(), hand: n.HandVersion(), facts: s.factEvents,
		pending: n.Store().PendingCount()}
	matches := true
	if s.known && now == s.comparedAt {
		c.judge.Record(desiredRule, invariant.PassBecause(unchanged))
	} else {
		s.comparedAt = now
		matches = c.compareWithStore(n)
	}
	return matches
}

// unchanged is the reason to pass a node to which nothing has happened since it was last judged.
const unchanged invariant.Reason = "unchanged"

// compareWithStore checks that the objects on node n equal those in its agent's Store. checkState calls it if the node
// has changed.
func (c *Checker) compareWithStore(n *sim.Node) bool {
	have := dump(n)
	differences, unowned := compare(n.Store(), have)
	record := func(rule *invariant.Rule, heading string, wrong []string) {
		c.judge.Record(rule, invariant.Decide(invariant.ListFailure(n.Name(), heading, wrong)))
	}
	record(desiredRule, "the dump is not what is wanted", differences)
	record(ownerRule, "objects of ours without an owner", unowned)
	record(ownerRule, "flows and groups that name what is not there", dangling(n, have))
	c.judge.Record(foreignRule, c.judgeForeign(n))
	return len(differences)+len(unowned) == 0
}

// compare returns the mismatches between the objects that are installed on a node and the agent's Store s. The Store
// holds both the objects that the agent wants and the objects that it believes to be installed.
//
// The result unowned describes the installed objects that the agent does not want. The result differences describes all
// other mismatches. If both are empty, the agent's periodic comparison with the node would find nothing to repair.
func compare(s *datapath.Store, objects []keyedObject) (differences, unowned []string) {
	for _, h := range objects {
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
	if s.Len() != len(objects) || len(unowned) > 0 {
		installed := make(map[datapath.Key]bool, len(objects))
		for _, h := range objects {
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

// sameObject reports whether the objects a and b have the same String form. It tries == first, because formatting is
// slow.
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

// judgeForeign checks that the objects of other software on node n have not changed since the last check. It cannot
// tell if the node was changed by hand in between.
func (c *Checker) judgeForeign(n *sim.Node) invariant.Verdict {
	s := c.recordOf(n)
	now := c.withoutProgram(n, n.Foreign())
	before := *s
	if s.mayRemoveKubeProxy {
		before.foreign = WithoutRemovedKubeProxy(before.foreign, now)
	}
	s.mayRemoveKubeProxy = false
	s.foreign = now
	s.handVersion = n.HandVersion()
	s.known = true
	switch {
	case !before.known:
		return invariant.PassBecause("first-look")
	case before.handVersion != n.HandVersion():
		return invariant.NotJudged(invariant.TypedCommand)
	case slices.Equal(before.foreign, now):
		return invariant.Decide(nil)
	}
	changes := lists.Changes(before.foreign, now)
	if len(changes) == 0 {
		changes = append(changes, "they are in another order")
	}
	return invariant.Decide(invariant.ListFailure(n.Name(), "foreign objects changed", changes))
}

// checkRestart checks by a dry run that a restart of the agent of node n would write nothing. It skips the check if the
// node has a fault or is partitioned, or if nothing has changed since the last check. It reports whether the check ran.
func (c *Checker) checkRestart(n *sim.Node) bool {
	s := c.recordOf(n)
	now := restartVersion{
		nodeVersion: s.comparedAt,
		apiVersion:  c.world.Kube.Version(),
		alive:       strings.Join(n.Told().Alive, ","),
	}
	ran := false
	switch {
	case n.Unquiet() != "":
		c.judge.Record(restartRule, invariant.NotJudged(invariant.Unsettled))
	case now == s.dryRestartedAt:
		c.judge.Record(restartRule, invariant.PassBecause(unchanged))
	default:
		c.judge.Record(restartRule, c.judgeRestart(n, now))
		ran = true
	}
	return ran
}

// judgeRestart does the dry run of a restart on node n, whose state has the given version.
func (c *Checker) judgeRestart(n *sim.Node, version restartVersion) invariant.Verdict {
	failure, takesAddress := c.restartFailure(n)
	if takesAddress && c.cluster.MayBeOnProbation(n) {
		// A new agent does not know of the probation, so it may take an address for which the running one waits.
		return invariant.NotJudged(invariant.Unsettled)
	}
	c.recordOf(n).dryRestartedAt = version
	return invariant.Decide(failure)
}

// lateKinds are the kinds of the watches that take turns to sync last in the dry run of a restart. The new agent must
// not delete or change what it cannot know yet.
var lateKinds = []string{
	boundary.KindEgress, boundary.KindIPPool, boundary.KindService, boundary.KindPod, boundary.KindNetworkPolicy,
	boundary.KindNode, boundary.KindNamespace, boundary.KindEndpointSlice, boundary.KindExternalIPPool,
	boundary.KindClusterNetworkPolicy,
}

// restartFailure returns what is wrong with a dry run of a restart on node n, and whether the new agent would add an
// address to the node.
func (c *Checker) restartFailure(n *sim.Node) (failure *invariant.Failure, takesAddress bool) {
	if wrong := c.diffReceivedAgainstAPI(n); len(wrong) > 0 {
		const problem = "what the node has received is not what the API server has"
		return invariant.ListFailure(n.Name(), problem, wrong), false
	}
	c.dryRestarts++
	late := lateKinds[c.dryRestarts%len(lateKinds)]
	ops, err := n.DryRestart(late)
	if err != nil {
		return invariant.Failf(n.Name(), "a restart would fail: %v", err), false
	}
	var lines []string
	for _, op := range ops {
		lines = append(lines, op.String()+" (last watch: "+late+")")
		takesAddress = takesAddress || (op.Old == nil && op.New.Kind() == datapath.KindAddress)
	}
	return invariant.ListFailure(n.Name(), "a restart would write", lines), takesAddress
}

// diffReceivedAgainstAPI checks the simulator's record of the Pods and Namespaces that node n has received. It returns
// the differences between that record and the API server. It returns nil while events are still on their way to the
// node. The other invariants rely on the record, so they would miss a mistake that the agent and the record share.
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
	return lists.Changes(want, have)
}
