package policy

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"towtank/agent/boundary"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// rewind reports whether an earlier version of a node's policies gives a verdict for which the predicate returns true.
// evaluator computes the verdict for one connection. rewind modifies evaluator: it restores the earlier versions one by
// one from the records in undo, starting with the last record.
func rewind(evaluator *netpol.Past, undo []undoRecord, predicate func(netpol.Verdict) bool) bool {
	for _, u := range slices.Backward(undo) {
		switch u.kind {
		case "":
			evaluator.SetPeers(u.peers, u.peerLists.Lacks)
		case boundary.KindNetworkPolicy:
			undoWith(evaluator.SetPolicy, u)
		case boundary.KindClusterNetworkPolicy:
			undoWith(evaluator.SetClusterPolicy, u)
		case boundary.KindPod:
			undoWith(evaluator.SetPod, u)
		case boundary.KindPeerPod:
			undoWith(evaluator.SetPeer, u)
		case boundary.KindNamespace:
			undoWith(evaluator.SetNamespace, u)
		case boundary.KindNode:
			undoWith(evaluator.SetNode, u)
		}
		if predicate(evaluator.Verdict()) {
			return true
		}
	}
	return false
}

func undoWith[T any](set func(key string, o T), u undoRecord) {
	before, _ := u.before.(T)
	set(u.key, before)
}

// unionState returns the NetworkPolicies and Pods of s, merged with their earlier versions from the records in undo.
// The merged policies are at least as large as any single version. They therefore show whether any version may have
// exceeded the size limits on a namespace's policies.
func unionState(s *netpol.State, undo []undoRecord) *netpol.State {
	if len(undo) == 0 {
		return s
	}
	all := &netpol.State{Node: s.Node, Policies: maps.Clone(s.Policies), Pods: maps.Clone(s.Pods),
		Peers: map[string]*corev1.Pod{}}
	maps.Copy(all.Peers, s.Peers)
	for i, u := range undo {
		maps.Copy(all.Peers, u.peers)
		switch before := u.before.(type) {
		case *networkingv1.NetworkPolicy:
			all.Policies[u.key+"/"+strconv.Itoa(i)] = before
		case *corev1.Pod:
			if u.kind == boundary.KindPod {
				all.Pods[u.key] = before
			} else {
				all.Peers[u.key] = before
			}
		}
	}
	return all
}

// support ranks the justifications for a node's decision to allow or deny a connection. Larger values are stronger.
type support int

const (
	unsupported  support = iota
	byFormerPod          // a state agrees if an address is attributed to the Pod that had it before
	byBudget             // the policies of the namespace may exceed their budget
	byOtherFlows         // the flows may be another program's
	// byState means that one of the node's states has the same verdict.
	byState
)

// supportQuery asks whether a node's policies justify the node's decision on a connection in the given direction. The
// field named allow holds that decision: true if the node let the connection pass, and false if the node dropped it.
type supportQuery struct {
	allow     bool
	node      *sim.Node
	direction netpol.Direction
	netpol.Connection
}

// supportResult states whether a node's policies justify its decision to allow or deny a connection. Its fields are:
//   - support, the strongest justification that was found
//   - newest, the latest policies that the node has had while its watches were synced
//   - Connection, the connection from the query, with the names of the node's own Pods filled in
type supportResult struct {
	support support
	newest  *netpol.State
	netpol.Connection
}

// findSupport returns the strongest justification for a node's decision to allow or deny a connection. The query q
// holds the node, the connection and the decision. The best justification is a version of the policies that the node
// may be enforcing and that leads to the same decision.
func (c *Checker) findSupport(q supportQuery) supportResult {
	if !c.inUse {
		if q.allow {
			return supportResult{support: byState, Connection: q.Connection}
		}
		return supportResult{Connection: q.Connection}
	}
	n := q.node
	c.Answers.Follow(n)
	h := c.statesOf(n)
	after := 0
	for _, e := range []*netpol.End{&q.From, &q.To} {
		*e = netpol.End{Addr: e.Addr, Holder: e.Holder}
		pod := c.cluster.SourceAt(e.Addr)
		if pod == nil {
			continue
		}
		if pod.Node != n {
			e.Namespace, _, _ = strings.Cut(pod.Pod, "/")
			continue
		}
		added := h.sandboxOf(pod)
		e.Pod = pod.Pod
		e.UID = added.uid
		// A Pod may start while the node waits for a list of Pods. As a peer, it is then subject to the earlier
		// states, like a Pod of another node.
		isSubject := (e == &q.From) == (q.direction == netpol.Egress)
		if isSubject || (!awaitsPeers(h.currentLife()) && added.after >= h.peersSyncedAt) {
			after = max(after, added.after)
		}
	}
	found := c.searchStates(q, after)
	if found.support == unsupported && !n.AgentRuns() {
		for _, e := range []*netpol.End{&q.From, &q.To} {
			if last := c.cluster.LastPodAt(n, e.Addr); last != nil && e.Pod == "" {
				e.Pod, e.UID = last.Pod, h.sandboxOf(last).uid
			}
		}
		found.support = min(c.searchStates(q, after).support, byFormerPod)
	}
	return found
}

// MayAllow reports whether any version of the policies that node n may be enforcing allows the connection x in
// direction d.
func (c *Checker) MayAllow(n *sim.Node, d netpol.Direction, x netpol.Connection) bool {
	return c.findSupport(supportQuery{true, n, d, x}).support == byState
}

// searchStates looks for a version of the policies of q.node that justifies the decision in the query q, to allow or
// deny a connection. Versions are numbered in the order in which they were superseded, and the search ignores those up
// to and including number stateNumber. The caller must have filled in the names of the node's own Pods in q.Connection.
func (c *Checker) searchStates(q supportQuery, stateNumber int) supportResult {
	n := q.node
	d := q.direction
	x := q.Connection
	h := c.statesOf(n)
	found := supportResult{Connection: x}
	seen := false
	isolated := false
	agrees := func(v netpol.Verdict) bool {
		seen = seen || !v.NeedsPeers
		isolated = isolated || (!v.NeedsPeers && !v.AllowedByDefault)
		return !v.NeedsPeers && ((q.allow && v.Allow) || (!q.allow && v.Deny))
	}
	for i, l := range slices.Backward(h.lives) {
		if len(l.unsyncedKinds) > 0 || (l.end != 0 && l.end <= stateNumber) {
			continue
		}
		s := l.state(n.Name())
		if i == len(h.lives)-1 && !awaitsPeers(l) && n.Idle() && s.Judge(d, x).NeedsPeers {
			s.Peers = c.allPods() // the agent has decided that it does not need these Pods
			s.LacksPeers = nil
		}
		if found.newest == nil {
			found.newest = s
		}
		isolated = false
		undo := l.changesSince(stateNumber)
		if agrees(s.Judge(d, x)) || (len(undo) > 0 && rewind(l.state(n.Name()).Past(d, x), undo, agrees)) {
			found.support = byState
			return found
		}
		if !q.allow && isolated && unionState(s, undo).MayExceedBudget(d, x) {
			found.support = byBudget
		}
	}
	switch {
	case !seen && !q.allow: // a node that knows no state yet must deny
		found.support = byState
	case h.mayHaveOtherFlows || (n.TakenOver() && !n.AgentRuns()):
		found.support = byOtherFlows
	}
	return found
}

func (c *Checker) allPods() map[string]*corev1.Pod {
	all := map[string]*corev1.Pod{}
	for _, o := range c.world.Kube.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		all[pod.Namespace+"/"+pod.Name] = pod
	}
	return all
}
