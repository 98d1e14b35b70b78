package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/config"
	"towtank/internal/try/plan/untyped"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// Folding shrinks a large cluster without changing any verdict. Every node watches every Service and every Pod, so the
// cost of a simulation is about nodes × Pods. The steps are:
//
//   - foldanalysis.go groups equivalent Pods into classes, and interchangeable nodes into kinds.
//   - A few nodes of each kind are kept.
//   - Two Pods of each class are kept. If a Pod's node was removed, the Pod moves to a node of the same kind.
//   - The remaining nodes get Pod CIDRs that are large enough.
//
// Folding runs just before the scenario is written, and changes only copies of objects, so Plan.Objects and the World
// describe the whole input.

const (
	// podsPerClass is two because replicas are clients of each other, and may be on different nodes.
	podsPerClass = 2
	// nodesPerKind is three, so that one node remains that has neither Pod of a class.
	nodesPerKind = 3
)

// fold shrinks the simulated cluster if it has more than maxPods Pods. From each group of equivalent Pods or nodes, it
// keeps only a few. If shrinking could change the result for any connection, fold keeps everything and records the
// reason in p.Assumptions.
func (p *Plan) fold(maxPods int) {
	all := p.podCount
	for _, o := range p.kept {
		if o.Is(kube.KindDaemonSet) {
			all += len(p.nodes) - 1
		}
	}
	if all <= maxPods {
		return
	}
	s := newFoldAnalysis(p)
	if s.obstacle != "" {
		p.assume("every Pod is simulated, which is slower, because %s", s.obstacle)
		return
	}
	p.folded = true
	targets := s.mapNodes(s.keepNodes)
	staying, foldedPods := s.chooseAssignedPods(targets)
	networks, ok := s.widenPodCIDRs(targets, staying)
	if !ok {
		targets = s.mapNodes(true)
		networks = nil
		staying, foldedPods = s.chooseAssignedPods(targets)
	}
	before := len(p.nodes)
	s.foldWorkloads(targets, foldedPods)
	s.foldAssignedPods(staying)
	s.foldNodes(targets, networks)
	out := 0
	for id, n := range foldedPods {
		p.workloads[id].Folded = n
		out += n
	}
	p.FoldedClasses = len(foldedPods)
	if out > 0 || len(p.nodes) < before {
		p.assume("%d Pods and %d nodes are not simulated: others with the same labels, ports and state stand for them",
			out, before-len(p.nodes))
	}
}

// mapNodes chooses which nodes stay when the cluster is shrunk. The result maps each removed node to the equivalent
// node that takes over its Pods, and maps each remaining node to itself. If keepAll is true, no node is removed. It
// also stores the groups of equivalent nodes in s.nodesByKind.
func (s *foldAnalysis) mapNodes(keepAll bool) map[*node]*node {
	targets := map[*node]*node{}
	kinds := map[string][]*node{}
	byName := func(a, b *node) int { return cmp.Or(len(a.name)-len(b.name), strings.Compare(a.name, b.name)) }
	for _, n := range slices.SortedFunc(slices.Values(s.nodes), byName) {
		kind := s.traits[n].kind
		kinds[kind] = append(kinds[kind], n)
		targets[n] = n
		if !keepAll {
			targets[n] = kinds[kind][(len(kinds[kind])-1)%s.minNodesPerKind]
		}
	}
	s.nodesByKind = kinds
	return targets
}

// chooseAssignedPods chooses which of the Pods with a nodeName stay when the cluster is shrunk. The argument
// nodeTargets maps each removed node to the node that takes over its Pods, and each remaining node to itself.
//
// The result keptPods maps each remaining Pod to its new node. The result omittedCounts has the number of Pods omitted
// from each group of equivalent Pods, keyed by the ID of the group's first remaining Pod.
func (s *foldAnalysis) chooseAssignedPods(
	nodeTargets map[*node]*node,
) (keptPods map[*untyped.Object]*node, omittedCounts map[string]int) {
	keptPods = map[*untyped.Object]*node{}
	omittedCounts = map[string]int{}
	for _, c := range s.classes {
		var chosen []*untyped.Object
		if c.placementMatters {
			chosen = s.choosePerNode(c, nodeTargets, keptPods)
		} else {
			chosen = s.choosePair(c, nodeTargets, keptPods)
		}
		if more := len(c.pods) - len(chosen); more > 0 {
			omittedCounts[chosen[0].ID()] = more
		}
	}
	return keptPods, omittedCounts
}

// choosePerNode returns the Pods of the group c that stay when the cluster is shrunk: up to podsPerClass Pods on each
// remaining node. A node remains if the map targets maps it to itself. Each chosen Pod is added to keptPods, with its
// node. Ignoring the removed nodes is safe, because interchangeable nodes have the same number of the group's Pods.
func (s *foldAnalysis) choosePerNode(c *podClass, targets map[*node]*node,
	keptPods map[*untyped.Object]*node) []*untyped.Object {
	var chosen []*untyped.Object
	count := map[*node]int{}
	for _, pod := range c.pods {
		if n := s.nodeOf[pod]; targets[n] == n && count[n] < podsPerClass {
			count[n]++
			keptPods[pod] = n
			chosen = append(chosen, pod)
		}
	}
	return chosen
}

// choosePair returns the two Pods of the group c that stay when the cluster is shrunk, or the group's only Pod. Each
// chosen Pod is added to keptPods, with its new node. The two Pods get different nodes, unless the whole group was on
// one node. The map targets gives, for each original node, the remaining node that takes its Pods.
func (s *foldAnalysis) choosePair(c *podClass, targets map[*node]*node,
	keptPods map[*untyped.Object]*node) []*untyped.Object {
	first := c.pods[0]
	target := targets[s.nodeOf[first]]
	keptPods[first] = target
	if len(c.pods) == 1 {
		return c.pods
	}
	elsewhere := slices.IndexFunc(c.pods, func(pod *untyped.Object) bool { return s.nodeOf[pod] != s.nodeOf[first] })
	second := c.pods[max(1, elsewhere)]
	keptPods[second] = targets[s.nodeOf[second]]
	if keptPods[second] == target && elsewhere > 0 {
		// Both original nodes are of the same kind, and several nodes of each kind are kept.
		kind := s.nodesByKind[s.traits[target].kind]
		keptPods[second] = kind[(slices.Index(kind, target)+1)%s.minNodesPerKind]
	}
	return []*untyped.Object{first, second}
}

// podCapacity returns the number of Pods that fit into the IPv4 Pod CIDR of n, or MaxPods if n has none.
func podCapacity(n *node) int {
	if !n.podCIDRs[v4].IsValid() {
		return MaxPods
	}
	const reserved = 3 // the network, the gateway and the broadcast address
	return 1<<(32-max(n.podCIDRs[v4].Bits(), 8)) - reserved
}

// widenPodCIDRs returns larger IPv4 Pod CIDRs for the nodes that may run out of addresses after taking over the Pods of
// removed nodes. The map targets gives, for each original node, the remaining node that takes its Pods. The map staying
// gives the new node of each remaining Pod that has a nodeName.
//
// If a node's old CIDR comes from the input, the new CIDR must lie in the same policy ipBlocks. The boolean result is
// false if a node needs a larger CIDR but cannot get one, for example because its Pods must keep their addresses.
func (s *foldAnalysis) widenPodCIDRs(
	targets map[*node]*node, staying map[*untyped.Object]*node,
) (map[*node]netip.Prefix, bool) {
	if !slices.ContainsFunc(s.nodes, func(n *node) bool { return targets[n] != n }) {
		return nil, true
	}
	load := map[*node]int{}
	for _, n := range staying {
		load[n]++
	}
	for _, w := range s.scheduled {
		for _, n := range w.fits {
			load[n] += w.keptReplicas // the scheduler may put all of them there
		}
	}
	need := func(n *node) int { return load[n] + load[n]/4 + 16 } // try adds some Pods of its own
	var crowded []*node
	free := map[addrRange]bool{}
	for _, n := range s.nodes {
		if targets[n] == n && need(n) > podCapacity(n) {
			crowded = append(crowded, n)
		} else if targets[n] == n {
			continue
		}
		if n.podCIDRs[v4].IsValid() {
			free[rangeOfPrefix(n.podCIDRs[v4])] = true
		}
	}
	used := slices.DeleteFunc(slices.Clone(s.usedAddresses), func(r addrRange) bool { return free[r] })
	for _, a := range s.APIServer {
		used = append(used, addrRange{a.Addr(), a.Addr()})
	}
	networks := map[*node]netip.Prefix{}
	for _, n := range crowded {
		if s.traits[n].pinned {
			return nil, false
		}
		old := n.podCIDRs[v4]
		bits := old.Bits()
		for 1<<(32-bits) < need(n)+3 {
			bits--
		}
		networks[n] = used.allocate(netip.PrefixFrom(old.Addr(), bits).Masked())
		if !networks[n].Addr().IsGlobalUnicast() || networks[n].Overlaps(sim.Subnet(n.addresses[v4])) ||
			(n.hasGivenPodCIDR && !s.blocks.areEquivalent(old, networks[n])) {
			return nil, false
		}
	}
	return networks, true
}

// foldWorkloads lowers the replica count of each workload to the number that the shrunken cluster needs. It records in
// the map foldedPods, by workload ID, how many Pods each workload loses. For a DaemonSet, those are its Pods on removed
// nodes. A node is removed if the map targets maps it to another node.
func (s *foldAnalysis) foldWorkloads(targets map[*node]*node, foldedPods map[string]int) {
	for _, w := range s.scheduled {
		more := w.Replicas() - w.keptReplicas
		if more > 0 {
			w.CopyFields().Map("spec")["replicas"] = float64(w.keptReplicas)
			s.podCount -= more
		}
		for _, n := range w.fits {
			if w.Is(kube.KindDaemonSet) && targets[n] != n {
				more++
			}
		}
		if more > 0 {
			foldedPods[w.ID()] = more
		}
	}
}

func (s *foldAnalysis) foldAssignedPods(staying map[*untyped.Object]*node) {
	gone := map[lang.PodRef]bool{}
	s.kept = slices.DeleteFunc(s.kept, func(o *untyped.Object) bool {
		oldNode := s.nodeOf[o]
		newNode := staying[o]
		if oldNode != nil && newNode == nil {
			gone[lang.PodRef{Namespace: o.Namespace, Name: o.Name}] = true
			s.podCount--
			return true
		}
		if oldNode != newNode {
			o.CopyFields().Map("spec")["nodeName"] = newNode.name
			o.Map("metadata", "annotations").Remove(kubelet.AddressesAnnotation)
		}
		return false
	})
	s.podStateSteps = slices.DeleteFunc(s.podStateSteps, func(step lang.Step) bool { return gone[podOfStep(step)] })
}

// podOfStep returns the Pod that a scenario step acts on. It panics unless the step is a PodStop, PodReady or
// PodTerminate.
func podOfStep(step lang.Step) lang.PodRef {
	switch step := step.(type) {
	case lang.PodStop:
		return step.Pod
	case lang.PodReady:
		return step.Pod
	case lang.PodTerminate:
		return step.Pod
	}
	panic(fmt.Sprintf("plan: %T is no state of a Pod", step))
}

func (s *foldAnalysis) foldNodes(targets map[*node]*node, networks map[*node]netip.Prefix) {
	stay := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return targets[n] != n })
	if len(stay) == len(s.nodes) {
		return
	}
	s.nodes = stay
	s.kept = slices.DeleteFunc(s.kept, func(o *untyped.Object) bool { return o.Is(kube.KindNode) })
	s.externalHost.IPs = s.externalHostIPs
	for _, n := range stay {
		if network, ok := networks[n]; ok {
			n.podCIDRs[v4] = network
			for _, pod := range n.pods {
				if requestsFixedAddress(pod) {
					pod.CopyFields().Map("metadata", "annotations").Remove(kubelet.AddressesAnnotation)
				}
			}
		}
		if n.object != nil {
			n.object.CopyFields()
			s.kept = append(s.kept, n.object)
		}
		s.writeNodeObject(n)
		if n.object == nil {
			s.kept[len(s.kept)-1].Map("metadata")["name"] = n.name
		}
	}
}

// maxEnforcedPolicies is the largest number of policies for which Plan.WithoutEnforcement always returns nil. With more
// policies, that method may return a scenario whose agents ignore policies, because such a cluster is faster to build.
const maxEnforcedPolicies = 100

// WithoutEnforcement returns a variant of the scenario in which the agents ignore policies, which is faster to build.
// It returns nil in these cases:
//   - The cluster was not shrunk by omitting equivalent Pods (see NewFolded).
//   - The cluster has at most 100 policies, or its agents ignore policies anyway.
//   - The policy rules of a namespace certainly select more than BudgetPeers Pods in total. The agents then reject some
//     rules, and only agents that enforce policies can show which ones.
func (p *Plan) WithoutEnforcement() *lang.File {
	count := 0
	for _, o := range p.kept {
		if o.Is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy) {
			count++
		}
	}
	if !p.folded || p.Enforcement.State == NotEnforced || count <= maxEnforcedPolicies || p.isClearlyOverBudget() {
		return nil
	}
	f := *p.File
	i := slices.IndexFunc(f.Lines, func(l lang.Line) bool { return l.Only != nil }) // the last option
	off := lang.Option{Settings: []lang.Setting{{Key: policyOption, Value: config.PolicyOff}}}
	f.Lines = slices.Insert(slices.Clone(f.Lines), i, lang.Line{Number: f.Lines[i].Number, Step: off})
	return &f
}

// BudgetPeers limits how many Pods the policy rules of one namespace may select as sources or destinations (peers). The
// limit applies to the sum over all those rules.
const BudgetPeers = 1_000_000

// isClearlyOverBudget reports whether the policy rules of some namespace certainly select more than BudgetPeers Pods in
// total. It counts only the "from" and "to" entries that select every Pod in the cluster, so it may miss such a
// namespace. An exact count would need a running cluster, which would then have to be built a second time.
func (p *Plan) isClearlyOverBudget() bool {
	covered := map[string]int{}
	for _, o := range p.kept {
		for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
			for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
				if all := peer.Map("namespaceSelector"); all != nil && len(all)+len(peer.Map("podSelector")) == 0 {
					covered[o.Namespace] += p.podCount
				}
			}
		}
		if covered[o.Namespace] > BudgetPeers {
			return true
		}
	}
	return false
}
