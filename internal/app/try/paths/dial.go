package paths

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/internal/app/try/bitset"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/judge"
	"towtank/internal/app/try/model"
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

// maxIndividualPods limits how many client Pods are tested one by one, rather than by testing one Pod on each node.
// Dialler.dialsIndividually compares it with two numbers:
//   - the number of all Pods, in a cluster whose nodes may behave differently;
//   - the size of a class of equivalent client Pods that belong to the target itself.
const maxIndividualPods = 50

// clientClasses partitions the client Pods into classes for the target that spec describes. Pods of one class that run
// on the same node are expected to get the same outcome. The second result has the indexes of the target's own Pods
// (spec.targetPods).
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

// representatives picks two Pods to test for a class of equivalent client Pods. Both results may be the same Pod.
//
// The caller sets isTarget if the class consists of the target's own Pods. The results are then the first and the last
// Pod of the class. For any other class, representatives tries to return a Pod on targetNode and a Pod on another node.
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

// dialFromPods tests the connections from every client workload to the target that spec describes, and adds the
// outcomes to Line l.
//
// To save time, it groups the client Pods into classes that policies treat alike, and normally tests one Pod of each
// class. If the client's node may matter, it tests two Pods. If their outcomes differ, or if the node is known to
// matter, it tests one Pod on each node.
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

// dialsIndividually reports whether the client Pod p needs a test of its own. If not, it shares the outcome of an
// equivalent Pod on its node. The set class has the Pods that are equivalent to p, and isTarget is true if they are the
// target's own Pods.
func (c *Dialler) dialsIndividually(p *model.Pod, class bitset.Set, isTarget bool) bool {
	if !c.nodesAreUniform() && len(c.Cluster.Pods) <= maxIndividualPods {
		return true
	}
	if c.hasDifferences(p.Node) {
		return true
	}
	return isTarget && len(c.Cluster.Enforced) > 0 && class.Len() <= maxIndividualPods
}

// addOutcomes adds one outcome for each client workload to Line l, by merging the outcomes of the workload's Pods. For
// a Pod whose index is in the set visitedPods, the outcome is read from c.scratch. Every other Pod has defaultOutcome.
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

// dial simulates the flow f, and returns one branch for each path that the flow can take, such as each endpoint of a
// Service. While the cache c.shared is not nil, dial reuses the branches of an earlier client with the same
// destination.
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
