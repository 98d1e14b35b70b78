// Package addresses checks the Egress IPs and load-balancer IPs that come from ExternalIPPools.
//
// Check verifies the holders and the statuses (invariant 3). Moves, Owners and Tenants verify when an address may
// change its holder or its tenant (15 to 18). Liveness verifies that addresses work while a fault lasts (19).
//
// Package invariant defines the common terms, such as holder, card and view. This package adds these:
//   - The tenant of an address is the Egress or Service to which it is allocated.
//   - A node is eligible for an address if the reference model allows the node to hold it. A standby is an eligible
//     node other than the holder.
//   - A node has room if it holds fewer addresses than maxEgressIPsPerNode or its own annotation allows.
package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim/kube"
)

var (
	holderRule = invariant.NewRule(3, "one-holder", "An address from a pool is on at most one node.")
	placeRule  = invariant.NewRule(3, "placement",
		"An address is on an eligible node if one has room, and on a cordoned node only if no other has room.")
	statusRule = invariant.NewRule(3, "status", "The status of an Egress or a Service names the holder of its address.")
	groupRule  = invariant.NewRule(3, "egress-group", "An EgressGroup has exactly the Pods that its Egress selects.")
)

// TwoHolders is the exemption for two nodes that have the same address while one of them has a fault or is partitioned.
// Package connection also uses it for connections to such an address.
var TwoHolders = invariant.NewExemption(invariant.Exemption{
	Name: "two-holders", Kind: invariant.Limit, Doc: "plugin/egress.md#limits",
	Scenario: "egress/agent-starts-without-its-switch", Mutant: 2808,
	Accepts: "Two nodes have the address, and one of them has a fault or is cut off. A frame may go to either, but a " +
		"userspace switch must follow within 10 s.",
})

// Removed is the exemption for a busy agent that still uses a source address after the address was removed from its
// node. It applies to the frames that the node sends, and to the connections whose replies are lost as a result.
var Removed = invariant.NewExemption(invariant.Exemption{
	Name: "address-removed-by-hand", Kind: invariant.Fault,
	Scenario: "egress/bug-018-stale-status", Mutant: 2503,
	NotGenerated: "Seeds rarely send in that moment.",
	Accepts:      "The source address was removed from the node, and the agent has not finished following that.",
})

// oneHolderCheck checks that no address is on several nodes at once. It accepts a duplicate if at most one of these
// nodes is free of faults and partitions, because the other nodes cannot know of the conflict. The caller passes the
// number of such healthy nodes to Decide.
var oneHolderCheck = invariant.Allow(holderRule, invariant.When(TwoHolders, func(quiet int) bool { return quiet <= 1 }))

// Holders maps each Egress IP, and each load-balancer IP from a pool, to the nodes that hold it. It omits a node that
// has an Egress's address for another reason, for example as its own transport or gateway address.
func Holders(c invariant.Cluster) map[netip.Addr][]string {
	out := map[netip.Addr][]string{}
	view := c.Told(c.State()[0].Name)
	for _, o := range invariant.List(c, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		for _, ip := range view.AddressesOf(eg) {
			h := slices.DeleteFunc(c.Holders(ip), func(node string) bool {
				if reference.HasFromPool(eg, ip) {
					return view.HasItself(node, ip) && !slices.Contains(view.Schedule()[ip].Nodes, node)
				}
				return view.Belongs(ip, node)
			})
			if out[ip] == nil && len(h) > 0 {
				out[ip] = h
			}
		}
	}
	for _, o := range invariant.List(c, kube.KindService) {
		if ip, _ := reference.BalancerOf(o.(*corev1.Service)); ip.IsValid() && out[ip] == nil {
			if h := c.Holders(ip); len(h) > 0 {
				out[ip] = h
			}
		}
	}
	return out
}

// Lag lists the reasons for which an address may not have reached its expected node yet. The zero value has none.
type Lag struct {
	// Dropping is set while a holder that is no longer eligible may still wait for a successor.
	Dropping bool
	// BackingOff reports whether the named node may still wait before it tries again to take an address.
	BackingOff func(node string) bool
	// Unchanged is how long neither the faults nor the objects that decide the holders have changed.
	Unchanged time.Duration
}

func (l Lag) isBackingOff(node string) bool { return l.BackingOff != nil && l.BackingOff(node) }

// Check verifies invariant 3 after the cluster has settled. Each address from a pool must be on at most one node, and
// that node must be eligible. The statuses of Egresses and Services must name the node, and each EgressGroup must list
// the right Pods. Check works on every backend.
func Check(c invariant.Cluster, j *invariant.Judge, lag Lag) {
	nodes := c.State()
	switch {
	case len(nodes) > 0 && c.MembersSettled():
		s := snapshot{cluster: c, judge: j, lag: lag, view: c.Told(nodes[0].Name), holders: Holders(c)}
		s.places = s.view.Schedule()
		s.check(nodes)
	case len(invariant.List(c, kube.KindExternalIPPool)) > 0:
		for _, rule := range []*invariant.Rule{holderRule, placeRule, statusRule} {
			j.Record(rule, invariant.NotJudged(invariant.Unsettled))
		}
	}
}

// snapshot holds, for one call of Check, the nodes that actually have each address and the nodes that the reference
// model allows for it.
type snapshot struct {
	cluster invariant.Cluster
	judge   *invariant.Judge
	lag     Lag
	view    *reference.View
	places  map[netip.Addr]reference.Place
	holders map[netip.Addr][]string
}

func (s *snapshot) check(nodes []invariant.NodeState) {
	for _, ip := range slices.SortedFunc(maps.Keys(s.places), netip.Addr.Compare) {
		s.judge.Record(holderRule, s.judgeOneHolder(ip, nodes))
		s.judge.Record(placeRule, s.judgePlacement(ip, nodes))
	}
	if invariant.Quiet(s.cluster) {
		s.checkCordoned()
		if s.view.Options.Failback {
			s.checkSpread()
		}
		s.checkEgressStatuses()
		s.checkServiceStatuses()
		if s.cluster.GroupsKept() {
			s.checkGroups()
		}
	} else if len(s.places) > 0 {
		s.judge.Record(statusRule, invariant.NotJudged(invariant.Unsettled))
	}
}

// judgeOneHolder checks that at most one node holds ip.
func (s *snapshot) judgeOneHolder(ip netip.Addr, nodes []invariant.NodeState) invariant.Verdict {
	held := s.holders[ip]
	quiet := 0
	for _, n := range nodes {
		if n.UnquietHost == "" && slices.Contains(held, n.Name) {
			quiet++
		}
	}
	var failure *invariant.Failure
	if len(held) > 1 {
		failure = invariant.Failf("", "Egress IP %s is on %s", ip, strings.Join(held, " and "))
	}
	return oneHolderCheck.Decide(quiet, failure)
}

// judgePlacement checks that ip is on an eligible node if one has room.
func (s *snapshot) judgePlacement(ip netip.Addr, nodes []invariant.NodeState) invariant.Verdict {
	allQuiet := !slices.ContainsFunc(nodes, func(n invariant.NodeState) bool { return n.Unquiet != "" })
	survivorsQuiet := !nodes[0].Off &&
		!slices.ContainsFunc(nodes, func(n invariant.NodeState) bool { return n.Unquiet != "" && !n.Off })
	switch {
	case len(s.holders[ip]) > 1: // The rule one-holder judges this.
	case allQuiet && !s.awaitsSuccessor(ip):
		return invariant.Decide(s.misplaced(ip))
	case !allQuiet && survivorsQuiet && len(s.holders[ip]) == 0 && !s.survivorWaits(nodes):
		return invariant.Decide(s.misplaced(ip))
	}
	return invariant.NotJudged(invariant.Unsettled)
}

// awaitsSuccessor reports whether the holder of ip is no longer eligible, but may still keep the address because no
// other node is certain to take it at once.
func (s *snapshot) awaitsSuccessor(ip netip.Addr) bool {
	p := s.places[ip]
	held := s.holders[ip]
	ineligible := len(held) == 1 && !slices.Contains(p.Nodes, held[0])
	return s.lag.Dropping && ineligible &&
		(p.Fate != reference.Placed || slices.ContainsFunc(p.Nodes, s.lag.isBackingOff))
}

// survivorWaits reports whether only one of several nodes is powered on, while the Node object of another is still
// Ready. The running node takes no address then, because it cannot rule out that it is itself cut off.
func (s *snapshot) survivorWaits(nodes []invariant.NodeState) bool {
	off := slices.DeleteFunc(slices.Clone(nodes), func(n invariant.NodeState) bool { return !n.Off })
	seemsAlive := func(n invariant.NodeState) bool {
		return readyCondition(s.view.Nodes[n.Name]).Status == corev1.ConditionTrue
	}
	return len(off) >= 2 && len(off) == len(nodes)-1 && slices.ContainsFunc(off, seemsAlive)
}

// placementFailure returns a failure for an address that is on the wrong node, or on none. The failure names
// reference.View.Schedule as the source of the expectation.
func placementFailure(format string, args ...any) *invariant.Failure {
	failure := invariant.Failf("", format, args...)
	failure.Model = "reference.View.Schedule"
	return failure
}

// misplaced returns a failure if the address ip is not where the reference model expects it, and nil otherwise. It
// detects two cases:
//   - Exactly one node has the address, and that node is not eligible for it.
//   - No node has the address, although some node should.
func (s *snapshot) misplaced(ip netip.Addr) *invariant.Failure {
	p := s.places[ip]
	held := s.holders[ip]
	switch {
	case p.Fate == reference.Placed && len(held) == 0:
		return placementFailure("Egress IP %s is on no node; %s could hold it", ip, strings.Join(p.Nodes, ", "))
	case len(held) == 1 && !slices.Contains(p.Nodes, held[0]):
		return placementFailure("Egress IP %s is on %s, %s", ip, held[0], s.view.Obstacle(ip, held[0]))
	}
	return nil
}

// checkCordoned checks that no cordoned node holds an address that a better node is eligible for and has room for. It
// skips an Egress or a Service if a node has reported in its status conditions whether it can hold the address.
func (s *snapshot) checkCordoned() {
	held := map[string]int{}
	for _, names := range s.holders {
		for _, n := range names {
			held[n]++
		}
	}
	for _, o := range invariant.List(s.cluster, kube.KindEgress) {
		eg := o.(*v1beta1.Egress)
		hasNodeCondition := slices.ContainsFunc(eg.Status.Conditions, isNodeCondition)
		s.judge.Record(placeRule, s.judgeCordon(s.view.AddressesOf(eg), hasNodeCondition, held))
	}
	isOfNode := func(c metav1.Condition) bool { return strings.HasPrefix(c.Type, v1beta1.NodeCondition) }
	for _, o := range invariant.List(s.cluster, kube.KindService) {
		svc := o.(*corev1.Service)
		if ip, _ := reference.BalancerOf(svc); ip.IsValid() {
			hasNodeCondition := slices.ContainsFunc(svc.Status.Conditions, isOfNode)
			s.judge.Record(placeRule, s.judgeCordon([]netip.Addr{ip}, hasNodeCondition, held))
		}
	}
}

// judgeCordon checks that no cordoned node holds the addresses ips while a better node has room for them. The addresses
// move together. held has the number of addresses on each node.
func (s *snapshot) judgeCordon(ips []netip.Addr, hasNodeCondition bool, held map[string]int) invariant.Verdict {
	if len(ips) == 0 || len(s.holders[ips[0]]) != 1 {
		return invariant.PassBecause("no-cordoned-holder")
	}
	holder := s.holders[ips[0]][0]
	if n := s.view.Nodes[holder]; n == nil || !isCordoned(n) {
		return invariant.PassBecause("no-cordoned-holder")
	}
	if hasNodeCondition {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	isLeaving := isShuttingDown(s.view.Nodes[holder])
	var failure *invariant.Failure
	for _, n := range s.places[ips[0]].Nodes {
		hasRoom := held[n]+len(ips) <= s.view.Capacity(n) && !lacksCard(s.view, n, ips[0])
		switch {
		case failure != nil, !hasRoom, s.lag.isBackingOff(n):
		case !isCordoned(s.view.Nodes[n]):
			failure = placementFailure("Egress IP %s is on %s, which is cordoned; %s has room", ips[0], holder, n)
		case isLeaving && !isShuttingDown(s.view.Nodes[n]):
			failure = placementFailure("Egress IP %s is on %s, which is shutting down; %s has room", ips[0], holder, n)
		}
	}
	return invariant.Decide(failure)
}

// isCordoned reports whether a Node is unschedulable, is shutting down, or has the taint with which an autoscaler
// announces its removal.
func isCordoned(n *corev1.Node) bool {
	return n.Spec.Unschedulable || isShuttingDown(n) || slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool {
		if t.Key == "karpenter.sh/disruption" {
			return t.Value == "disrupting"
		}
		return t.Key == "ToBeDeletedByClusterAutoscaler" || t.Key == "karpenter.sh/disrupted"
	})
}

// isShuttingDown reports whether the kubelet of a Node has announced a graceful shutdown.
func isShuttingDown(n *corev1.Node) bool {
	ready := readyCondition(n)
	return ready.Status == corev1.ConditionFalse && strings.Contains(ready.Message, "node is shutting down")
}

// readyCondition returns the condition Ready of a Node. It returns the zero value if n is nil or has no such condition.
func readyCondition(n *corev1.Node) corev1.NodeCondition {
	if n != nil {
		for _, c := range n.Status.Conditions {
			if c.Type == corev1.NodeReady {
				return c
			}
		}
	}
	return corev1.NodeCondition{}
}

// isNodeCondition reports whether c is a per-node condition of an Egress. A node uses such a condition to report
// whether it can hold the Egress IP.
func isNodeCondition(c v1beta1.EgressCondition) bool {
	return strings.HasPrefix(string(c.Type), v1beta1.NodeCondition)
}

// minAddressesPerNode is the threshold of checkSpread. With at least this many addresses for each eligible node, a node
// that holds no address can no longer be explained by chance.
const minAddressesPerNode = 10

// checkSpread checks that addresses from pools are spread over their eligible nodes, so that no such node stays empty.
// It groups the addresses by their set of eligible nodes, and checks only groups with at least minAddressesPerNode
// addresses per node. A cordoned node may stay empty, unless all nodes of the group are cordoned.
func (s *snapshot) checkSpread() {
	view := s.view
	places := s.places
	holders := s.holders
	held := map[string]int{}
	addresses := map[string]int{}
	for _, ip := range slices.SortedFunc(maps.Keys(places), netip.Addr.Compare) {
		if p := places[ip]; p.Fate == reference.Placed && len(holders[ip]) == 1 {
			held[holders[ip][0]]++
			nodes := slices.DeleteFunc(slices.Clone(p.Nodes), func(n string) bool { return lacksCard(view, n, ip) })
			if len(nodes) > 0 {
				addresses[strings.Join(nodes, ", ")]++
			}
		}
	}
	for _, nodes := range slices.Sorted(maps.Keys(addresses)) {
		names := strings.Split(nodes, ", ")
		spread := slices.DeleteFunc(slices.Clone(names),
			func(n string) bool { return isCordoned(view.Nodes[n]) })
		if len(spread) == 0 {
			spread = names
		}
		for _, n := range spread {
			if addresses[nodes] >= minAddressesPerNode*len(names) && held[n] == 0 && !s.lag.isBackingOff(n) {
				failure := placementFailure("%s has none of the %d Egress IPs that are to spread over %s",
					n, addresses[nodes], nodes)
				s.judge.Record(placeRule, invariant.Decide(failure))
			}
		}
	}
}
