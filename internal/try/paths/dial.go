package paths

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/internal/try/bitset"
	"towtank/internal/try/facts"
	"towtank/internal/try/judge"
	"towtank/internal/try/model"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// dialSpec describes one target for dialFromPods: where connections arrive, which client Pods may get different
// results, and how to connect from one Pod.
type dialSpec struct {
	to []model.Destination
	// targetPods are the Pods at which the connections may arrive.
	targetPods []*model.Pod
	// byNode is set if the destination may depend on the client's node.
	byNode bool
	// splits are further sets of client Pods that may get different outcomes than the other Pods.
	splits []bitset.Set
	// dial returns the outcome of one client Pod.
	dial func(from *model.Pod) *facts.Outcome
}

// maxIndividualPods is the largest number of client Pods that are tested one by one. Beyond that number, Pods that
// policies treat alike and that run on the same node share one test. The limit applies to two counts (see
// Dialler.dialsIndividually):
//   - all Pods of the cluster, if its nodes may behave differently from each other;
//   - the Pods that policies treat alike and that are both clients and servers of the tested target.
const maxIndividualPods = 50

// clientClasses groups the client Pods so that few of them need to be tested against the target that spec describes.
// Pods of one class that run on the same node are expected to get the same outcome. The result near has the Pods that
// serve the target (spec.targetPods). All sets hold Pod indexes.
func (c *Dialler) clientClasses(spec *dialSpec) (classes []bitset.Set, near bitset.Set) {
	classes = bitset.Refine(bitset.Refine(slices.Clone(c.Cluster.Kinds), c.Cluster.UnderForeign),
		c.Zones.UnderClusterNames)
	for _, s := range spec.splits {
		classes = bitset.Refine(classes, s)
	}
	for _, d := range spec.to {
		for _, s := range c.Judge.Splits(d) {
			classes = bitset.Refine(classes, s)
		}
	}
	ofWorkload := map[*model.Workload]bitset.Set{}
	var order []*model.Workload
	for _, p := range spec.targetPods {
		s, known := ofWorkload[p.Of]
		if !known {
			order = append(order, p.Of)
		}
		s.Add(p.Index)
		near.Add(p.Index)
		ofWorkload[p.Of] = s
	}
	classes = bitset.Refine(classes, near)
	for _, w := range order {
		if len(c.Cluster.Enforced) > 0 {
			classes = bitset.Refine(classes, ofWorkload[w])
		}
	}
	return classes, near
}

// representatives picks two Pods to test from the set class, which holds client Pods that policies treat alike. Both
// results may be the same Pod.
//
// It tries to return one Pod on targetNode, a node on which the target runs, and one Pod on another node. The caller
// sets isTarget if the Pods in the set also serve the target. The results are then simply the first and the last Pod of
// the set.
func (c *Dialler) representatives(class bitset.Set, targetNode string, isTarget bool) (one, two *model.Pod) {
	one = c.Cluster.SenderAt[class.First()]
	for i := range class.All() {
		switch p := c.Cluster.SenderAt[i]; {
		case isTarget, two == nil && p.Node != targetNode:
			two = p
		case p.Node == targetNode && one.Node != targetNode, one == two && p.Node != two.Node:
			one = p
		}
		if !isTarget && two != nil && one.Node == targetNode {
			break
		}
	}
	return one, cmp.Or(two, one)
}

// dialFromPods tests the connections from every client workload to the target that spec describes. It adds the outcomes
// to l, which holds the results for that target.
//
// To save time, it groups the client Pods that policies treat alike, and normally tests one Pod of each group. If the
// client's node may affect the outcome, it tests two Pods of the group. If these two outcomes differ, or if the node is
// known to matter, it tests at least one Pod on each node.
func (c *Dialler) dialFromPods(l *facts.Line, spec dialSpec) {
	l.To = spec.to
	classes, near := c.clientClasses(&spec)
	home := ""
	if len(spec.targetPods) > 0 {
		home = spec.targetPods[0].Node
	}
	byAddress := judge.AdmitsByAddress(spec.to...)
	plain := !slices.ContainsFunc(spec.targetPods, func(p *model.Pod) bool { return !p.Network.Plain() })
	// Without policies in the switches, one packet shows the path from all ordinary Pods to others.
	var shared map[sharedFlow][]sim.Branch
	if c.nodesAreUniform() && c.Plan.SwitchesIgnorePolicies && plain && len(spec.targetPods) > 0 && !spec.byNode {
		shared = map[sharedFlow][]sim.Branch{}
	}
	// Only the Pods outside the largest class are visited one by one, so that a line costs little in a large cluster.
	of := c.scratch
	largest := 0
	var usual *facts.Outcome
	var visited bitset.Set
	for i, class := range classes {
		if class.Len() > classes[largest].Len() {
			largest = i
		}
	}
	for k, class := range classes {
		first := c.Cluster.SenderAt[class.First()]
		isNear := near.Has(first.Index)
		dial := func(p *model.Pod) *facts.Outcome {
			if first.Network.Plain() {
				c.shared = shared
			}
			o := spec.dial(p)
			c.shared = nil
			o.Anyone = !isNear && o.Probe.From == p.Address
			return o
		}
		one, two := c.representatives(class, home, isNear)
		var agreed *facts.Outcome
		switch {
		case spec.byNode || !c.nodesAreUniform() || (first.Network.HostNetwork && byAddress):
		case !isNear && plain && first.Network.Plain():
			agreed = dial(two)
		default:
			agreed = dial(one)
			if two != one && !agreed.Same(dial(two)) {
				agreed = nil
			}
		}
		if k == largest && agreed != nil {
			usual = agreed
			continue
		}
		visited = visited.Or(class)
		byNode := map[string]*facts.Outcome{}
		for i := range class.All() {
			of[i] = agreed
			if agreed != nil {
				continue
			}
			p := c.Cluster.SenderAt[i]
			where := p.Node
			if c.dialsIndividually(p, class, isNear) {
				where = "Pod " + p.Key
			}
			if byNode[where] == nil {
				byNode[where] = dial(p)
			}
			of[i] = byNode[where]
		}
	}
	c.addOutcomes(l, visited, usual)
}

// dialsIndividually reports whether the client Pod p needs a test of its own, instead of sharing the outcome of a
// similar Pod on its node. The set class has the Pods that policies treat like p. The argument isTarget is true if
// those Pods also serve the tested target.
func (c *Dialler) dialsIndividually(p *model.Pod, class bitset.Set, isTarget bool) bool {
	if !c.nodesAreUniform() && len(c.Cluster.Pods) <= maxIndividualPods {
		return true
	}
	if c.hasDifferences(p.Node) {
		return true
	}
	return isTarget && len(c.Cluster.Enforced) > 0 && class.Len() <= maxIndividualPods
}

// addOutcomes merges the outcomes of client Pods into one outcome for each workload. It adds the merged outcomes to l,
// which holds the results for one target.
//
// For a Pod whose index is in the set visitedPods, the caller must have stored the outcome in c.scratch at that index.
// All other Pods get the outcome defaultOutcome.
func (c *Dialler) addOutcomes(l *facts.Line, visitedPods bitset.Set, defaultOutcome *facts.Outcome) {
	clients := c.Cluster.Given
	if !l.IsElsewhere() {
		clients = clients.Or(c.Cluster.OfAssumed)
	}
	if l.IsTested() {
		clients = clients.Or(c.Cluster.OfElsewhere)
	}
	of := func(p *model.Pod) *facts.Outcome {
		if visitedPods.Has(p.Index) {
			return c.scratch[p.Index]
		}
		return defaultOutcome
	}
	var special bitset.Set
	for i := range visitedPods.All() {
		special.Add(c.Cluster.SenderAt[i].Of.Client.Index)
	}
	if rest := clients.Without(special); !rest.Empty() && defaultOutcome.Tried > 0 {
		l.Groups = append(l.Groups, facts.Group{Clients: rest, Outcome: defaultOutcome})
	}
	for i := range special.And(clients).All() {
		w := c.Cluster.Dialling[i]
		o := of(w.Clients[0])
		if slices.ContainsFunc(w.Clients[1:], func(p *model.Pod) bool { return of(p) != o }) {
			var each []*facts.Outcome
			for _, p := range w.Clients {
				each = append(each, of(p).From(p.Address, c.statefulPodName(p)))
			}
			o = facts.Merge(each)
		}
		l.Add(w.Client, o)
	}
	slices.SortFunc(l.Groups, func(a, b facts.Group) int { return a.Clients.First() - b.Clients.First() })
}

// sharedFlow identifies a flow by its destination and protocol, without its client. It is the key of the cache
// Dialler.shared, which lets several clients reuse one simulated connection.
type sharedFlow struct {
	to    netip.AddrPort
	proto uint8
}

// dial simulates the connection f, and returns one result for each path that the connection can take, such as one for
// each endpoint of a Service. If the cache c.shared is not nil, dial reuses the results of an earlier connection with
// the same destination address, port and protocol.
func (c *Dialler) dial(f sim.Flow) []sim.Branch {
	key := sharedFlow{netip.AddrPortFrom(f.To, f.Port), f.Proto}
	if branches, known := c.shared[key]; known {
		return branches
	}
	branches, err := c.World.Branches(f)
	c.Err = cmp.Or(c.Err, err)
	if c.shared != nil {
		for i := range branches {
			branches[i].Source = netip.Addr{} // each client keeps its own source address
		}
		c.shared[key] = branches
	}
	return branches
}

// statefulPodName returns the name of Pod p if p belongs to a StatefulSet, and some policy selects StatefulSet Pods
// individually by their name or index label. Otherwise it returns "".
func (c *Dialler) statefulPodName(p *model.Pod) string {
	if p.Pod == nil || !c.scope.singlePods {
		return ""
	}
	return p.Labels[model.PodNameLabel]
}

// Ref returns a reference to node n for use in scenario steps. The reference normally has the node's name. It has the
// node's IP address instead if the scenario language would read the name as something else.
func Ref(n *sim.Node) lang.NodeRef {
	if a, err := lang.ParseAddress(n.Name()); err != nil || a.Kind != lang.AddrExternal {
		return lang.NodeRef{Owner: cmp.Or(n.Transport(false), n.Transport(true))}
	}
	return lang.NodeRef{Name: n.Name()}
}
