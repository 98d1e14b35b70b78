package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/config"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// Folding makes a large cluster small without changing a verdict. Every node hears of every Service and every Pod, so
// the cost of a simulation is about nodes × Pods.
//
//	survey.go: what tells Pods and nodes apart ─▶ a few nodes of each kind stay ─▶ two Pods of each class stay, and
//	move to a node of the same kind if theirs is gone ─▶ the nodes that stay get Pod networks that are large enough
//
// Folding runs last, on copies, so Plan.Objects and the World describe the whole input.

const (
	// podsOfClass is two because replicas are clients of each other, and may be on different nodes.
	podsOfClass = 2
	// nodesOfKind is three, so that a node is left which has neither Pod of a class.
	nodesOfKind = 3
)

func (p *Plan) fold(above int) {
	all := p.pods
	for _, o := range p.kept {
		if o.is(kube.KindDaemonSet) {
			all += len(p.nodes) - 1
		}
	}
	if all <= above {
		return
	}
	s := newSurvey(p)
	if s.obstacle != "" {
		p.assume("every Pod is simulated, which is slower, because %s", s.obstacle)
		return
	}
	p.folded = true
	homes := s.homes(s.keepNodes)
	staying, left := s.chooseDumped(homes)
	networks, ok := s.widen(homes, staying)
	if !ok {
		homes = s.homes(true)
		networks = nil
		staying, left = s.chooseDumped(homes)
	}
	before := len(p.nodes)
	s.foldWorkloads(homes, left)
	s.foldDumped(staying)
	s.foldNodes(homes, networks)
	out := 0
	for id, n := range left {
		p.workloads[id].Folded = n
		out += n
	}
	p.FoldedClasses = len(left)
	if out > 0 || len(p.nodes) < before {
		p.assume("%d Pods and %d nodes are not simulated: others with the same labels, ports and state stand for them",
			out, before-len(p.nodes))
	}
}

// homes returns, for each node, the node that takes its Pods: itself if it stays.
func (s *survey) homes(keepAll bool) map[*node]*node {
	homes := map[*node]*node{}
	kinds := map[string][]*node{}
	byName := func(a, b *node) int { return cmp.Or(len(a.name)-len(b.name), strings.Compare(a.name, b.name)) }
	for _, n := range slices.SortedFunc(slices.Values(s.nodes), byName) {
		kind := s.traits[n].kind
		kinds[kind] = append(kinds[kind], n)
		homes[n] = n
		if !keepAll {
			homes[n] = kinds[kind][(len(kinds[kind])-1)%s.perKind]
		}
	}
	s.kinds = kinds
	return homes
}

// chooseDumped returns the Pods with a node that stay, each with its new node, and how many others they stand for.
func (s *survey) chooseDumped(homes map[*node]*node) (staying map[*object]*node, left map[string]int) {
	staying = map[*object]*node{}
	left = map[string]int{}
	for _, c := range s.classes {
		var chosen []*object
		if c.bound {
			chosen = s.chooseBound(c, homes, staying)
		} else {
			chosen = s.chooseFree(c, homes, staying)
		}
		if more := len(c.pods) - len(chosen); more > 0 {
			left[chosen[0].id()] = more
		}
	}
	return staying, left
}

// chooseBound keeps the Pods of a class on every node that stays. Each kind of node has all of them or none.
func (s *survey) chooseBound(c *class, homes map[*node]*node, staying map[*object]*node) (chosen []*object) {
	count := map[*node]int{}
	for _, pod := range c.pods {
		if n := s.nodeOf[pod]; homes[n] == n && count[n] < podsOfClass {
			count[n]++
			staying[pod] = n
			chosen = append(chosen, pod)
		}
	}
	return chosen
}

// chooseFree keeps the first Pod of a class and one more. They are on different nodes, unless all Pods share one.
func (s *survey) chooseFree(c *class, homes map[*node]*node, staying map[*object]*node) []*object {
	first := c.pods[0]
	home := homes[s.nodeOf[first]]
	staying[first] = home
	if len(c.pods) == 1 {
		return c.pods
	}
	elsewhere := slices.IndexFunc(c.pods, func(pod *object) bool { return s.nodeOf[pod] != s.nodeOf[first] })
	second := c.pods[max(1, elsewhere)]
	staying[second] = homes[s.nodeOf[second]]
	if staying[second] == home && elsewhere > 0 {
		// Both nodes are of one kind, of which several stay.
		kind := s.kinds[s.traits[home].kind]
		staying[second] = kind[(slices.Index(kind, home)+1)%s.perKind]
	}
	return []*object{first, second}
}

// capacity returns how many Pods a node has IPv4 addresses for.
func capacity(n *node) int {
	if !n.networks[v4].IsValid() {
		return MaxPods
	}
	const reserved = 3 // the network, the gateway and the broadcast address
	return 1<<(32-max(n.networks[v4].Bits(), 8)) - reserved
}

// widen returns new IPv4 Pod networks for the nodes that stay and may run out of addresses. Policies cannot tell such a
// network from the one that it replaces. It reports false if there is no room for them.
func (s *survey) widen(homes map[*node]*node, staying map[*object]*node) (map[*node]netip.Prefix, bool) {
	if !slices.ContainsFunc(s.nodes, func(n *node) bool { return homes[n] != n }) {
		return nil, true
	}
	load := map[*node]int{}
	for _, n := range staying {
		load[n]++
	}
	for _, w := range s.scheduled {
		for _, n := range w.fits {
			load[n] += w.kept // the scheduler may put all of them there
		}
	}
	need := func(n *node) int { return load[n] + load[n]/4 + 16 } // try adds some Pods of its own
	var crowded []*node
	free := map[span]bool{}
	for _, n := range s.nodes {
		if homes[n] == n && need(n) > capacity(n) {
			crowded = append(crowded, n)
		} else if homes[n] == n {
			continue
		}
		if n.networks[v4].IsValid() {
			free[spanOf(n.networks[v4])] = true
		}
	}
	used := slices.DeleteFunc(slices.Clone(s.used), func(r span) bool { return free[r] })
	for _, a := range s.APIServer {
		used = append(used, span{a.Addr(), a.Addr()})
	}
	networks := map[*node]netip.Prefix{}
	for _, n := range crowded {
		if s.traits[n].pinned {
			return nil, false
		}
		old := n.networks[v4]
		bits := old.Bits()
		for 1<<(32-bits) < need(n)+3 {
			bits--
		}
		networks[n] = used.take(netip.PrefixFrom(old.Addr(), bits).Masked())
		if !networks[n].Addr().IsGlobalUnicast() || networks[n].Overlaps(sim.Subnet(n.addresses[v4])) ||
			(n.givenNetwork && !s.blocks.alike(old, networks[n])) {
			return nil, false
		}
	}
	return networks, true
}

// edit gives an object fields of its own, so that Plan.Objects keeps the original ones.
func (o *object) edit() Fields {
	o.Fields = runtime.DeepCopyJSON(o.Fields)
	return o.Fields
}

// foldWorkloads lowers the replicas of workloads, and adds to left how many Pods each loses.
func (s *survey) foldWorkloads(homes map[*node]*node, left map[string]int) {
	for _, w := range s.scheduled {
		more := w.replicas() - w.kept
		if more > 0 {
			w.edit().Map("spec")["replicas"] = float64(w.kept)
			s.pods -= more
		}
		for _, n := range w.fits {
			if w.is(kube.KindDaemonSet) && homes[n] != n {
				more++
			}
		}
		if more > 0 {
			left[w.id()] = more
		}
	}
}

func (s *survey) foldDumped(staying map[*object]*node) {
	gone := map[lang.PodRef]bool{}
	s.kept = slices.DeleteFunc(s.kept, func(o *object) bool {
		was := s.nodeOf[o]
		is := staying[o]
		if was != nil && is == nil {
			gone[lang.PodRef{Namespace: o.namespace, Name: o.name}] = true
			s.pods--
			return true
		}
		if was != is {
			o.edit().Map("spec")["nodeName"] = is.name
			o.Map("metadata", "annotations").without(kubelet.AddressesAnnotation)
		}
		return false
	})
	s.states = slices.DeleteFunc(s.states, func(step lang.Step) bool { return gone[podOf(step)] })
}

// podOf returns the Pod of one of Plan.states.
func podOf(step lang.Step) lang.PodRef {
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

func (s *survey) foldNodes(homes map[*node]*node, networks map[*node]netip.Prefix) {
	stay := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return homes[n] != n })
	if len(stay) == len(s.nodes) {
		return
	}
	s.nodes = stay
	s.kept = slices.DeleteFunc(s.kept, func(o *object) bool { return o.is(kube.KindNode) })
	s.outside.IPs = s.outsideIPs
	for _, n := range stay {
		if network, ok := networks[n]; ok {
			n.networks[v4] = network
			for _, pod := range n.pods {
				if pod.first() {
					pod.edit().Map("metadata", "annotations").without(kubelet.AddressesAnnotation)
				}
			}
		}
		if n.object != nil {
			n.object.edit()
			s.kept = append(s.kept, n.object)
		}
		s.describe(n)
		if n.object == nil {
			s.kept[len(s.kept)-1].Map("metadata")["name"] = n.name
		}
	}
}

// manyPolicies is above how many policies a folded cluster may be built without them.
const manyPolicies = 100

// WithoutEnforcement returns the scenario of a large cluster with agents that ignore policies. It returns nil if the
// cluster is small, its agents ignore them anyway, or only the agents can tell which rules they refuse.
func (p *Plan) WithoutEnforcement() *lang.File {
	count := 0
	for _, o := range p.kept {
		if o.is(kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy) {
			count++
		}
	}
	if !p.folded || p.Enforcement.State == NotEnforced || count <= manyPolicies || p.isPlainlyOverBudget() {
		return nil
	}
	f := *p.File
	i := slices.IndexFunc(f.Lines, func(l lang.Line) bool { return l.Only != nil }) // the last option
	off := lang.Option{Settings: []lang.Setting{{Key: policyOption, Value: config.PolicyOff}}}
	f.Lines = slices.Insert(slices.Clone(f.Lines), i, lang.Line{Number: f.Lines[i].Number, Step: off})
	return &f
}

// BudgetPeers is how many Pods the peer selectors of a namespace may cover, added up over its rules.
const BudgetPeers = 1_000_000

// isPlainlyOverBudget reports whether the peers that select every Pod exceed the budget of a namespace by themselves.
// The exact count needs a cluster, which would then have to be built a second time.
func (p *Plan) isPlainlyOverBudget() bool {
	covered := map[string]int{}
	for _, o := range p.kept {
		for _, rule := range slices.Concat(o.Maps("spec", "ingress"), o.Maps("spec", "egress")) {
			for _, peer := range slices.Concat(rule.Maps("from"), rule.Maps("to")) {
				if all := peer.Map("namespaceSelector"); all != nil && len(all)+len(peer.Map("podSelector")) == 0 {
					covered[o.namespace] += p.pods
				}
			}
		}
		if covered[o.namespace] > BudgetPeers {
			return true
		}
	}
	return false
}
