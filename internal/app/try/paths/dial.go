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

// dialSpec describes how dialFromPods connects to one target.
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

// maxIndividualPods is the most Pods, of a scenario's cluster or of a class of target Pods, that are each tested
// individually. Above it, one Pod for each node is tested.
const maxIndividualPods = 50

// clientClasses partitions the client Pods into classes, so that Pods of one class on the same node get the same
// outcome for spec. near has the indexes of spec.targetPods.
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

// representatives returns two Pods of class, which may be the same Pod. If near is true, the class consists of target
// Pods, and the first and the last are returned. Otherwise, where possible, the first result is on home, the target's
// node, and the second is on another node.
func (c *Dialler) representatives(class bitset.Set, home string, near bool) (one, two *model.Pod) {
	one = c.Cluster.SenderAt[class.First()]
	for i := range class.All() {
		switch p := c.Cluster.SenderAt[i]; {
		case near, two == nil && p.Node != home:
			two = p
		case p.Node == home && one.Node != home, one == two && p.Node != two.Node:
			one = p
		}
		if !near && two != nil && one.Node == home {
			break
		}
	}
	return one, cmp.Or(two, one)
}

// dialFromPods adds the outcome of every client workload to l. It tests one Pod of each class of equivalent clients. If
// the node may matter, it tests two Pods on different nodes, and if their outcomes differ, one Pod on each node.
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

// dialsIndividually reports whether p, a Pod of class, must be tested itself instead of sharing the outcome of another
// Pod on its node. isTarget is true if the class consists of target Pods.
func (c *Dialler) dialsIndividually(p *model.Pod, class bitset.Set, isTarget bool) bool {
	if !c.nodesAreUniform() && len(c.Cluster.Pods) <= maxIndividualPods {
		return true
	}
	if c.hasDifferences(p.Node) {
		return true
	}
	return isTarget && len(c.Cluster.Enforced) > 0 && class.Len() <= maxIndividualPods
}

// addOutcomes adds the outcome of each client workload to l by merging the outcomes of its Pods. The Pods in visited
// have theirs in c.scratch, and all others have the outcome usual.
func (c *Dialler) addOutcomes(l *facts.Line, visited bitset.Set, usual *facts.Outcome) {
	clients := c.Cluster.Given
	if !l.IsElsewhere() {
		clients = clients.Or(c.Cluster.OfAssumed)
	}
	if l.IsTested() {
		clients = clients.Or(c.Cluster.OfElsewhere)
	}
	of := func(p *model.Pod) *facts.Outcome {
		if visited.Has(p.Index) {
			return c.scratch[p.Index]
		}
		return usual
	}
	var special bitset.Set
	for i := range visited.All() {
		special.Add(c.Cluster.SenderAt[i].Of.Client.Index)
	}
	if rest := clients.Without(special); !rest.Empty() && usual.Tried > 0 {
		l.Groups = append(l.Groups, facts.Group{Clients: rest, Outcome: usual})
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

// sharedFlow is the key of Dialler.shared: the destination and protocol of a flow, without its client.
type sharedFlow struct {
	to    netip.AddrPort
	proto uint8
}

// dial simulates the flow f, and returns one branch for each path that it can take, such as each endpoint of a Service.
// While c.shared is set, it reuses the branches of earlier clients.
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

// statefulPodName returns the name of the StatefulSet Pod p if any policy selects such Pods individually, and otherwise
// "".
func (c *Dialler) statefulPodName(p *model.Pod) string {
	if p.Pod == nil || !c.scope.singlePods {
		return ""
	}
	return p.Labels[model.PodNameLabel]
}

// Ref returns a reference to n for scenario steps. It uses the node's address if the scenario language would not read
// its name as a plain name.
func Ref(n *sim.Node) lang.NodeRef {
	if a, err := lang.ParseAddress(n.Name()); err != nil || a.Kind != lang.AddrExternal {
		return lang.NodeRef{Owner: cmp.Or(n.Transport(false), n.Transport(true))}
	}
	return lang.NodeRef{Name: n.Name()}
}
