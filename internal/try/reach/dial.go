package reach

import (
	"cmp"
	"slices"

	"towtank/sim"
)

// dialling says how the Pods of the cluster dial a target.
type dialling struct {
	to []destination
	// near are the Pods that the connections may lead to.
	near []*pod
	// byNode is set if nodes may lead the connections to different Pods.
	byNode bool
	// splits are further sets of Pods that get other outcomes than the rest.
	splits []set
	dial   func(from *pod) *outcome
}

// eachPod is up to how many Pods of a scenario each dials for itself.
const eachPod = 50

// classes sorts the Pods that can dial into classes that get one outcome on any one node.
func (c *cluster) classes(q *dialling) (classes []set, near set) {
	classes = refine(refine(slices.Clone(c.kinds), c.index.underForeign), c.underClusterNames)
	for _, s := range q.splits {
		classes = refine(classes, s)
	}
	for _, d := range q.to {
		for _, s := range c.splits(d) {
			classes = refine(classes, s)
		}
	}
	ofWorkload := map[*workload]set{}
	var order []*workload
	for _, p := range q.near {
		s, known := ofWorkload[p.of]
		if !known {
			order = append(order, p.of)
		}
		s.add(p.index)
		near.add(p.index)
		ofWorkload[p.of] = s
	}
	classes = refine(classes, near)
	for _, w := range order {
		if c.policies != nil {
			classes = refine(classes, ofWorkload[w])
		}
	}
	return classes, near
}

// witnesses returns two Pods of a class, which may be the same one. Of the target's own Pods these are the first and
// the last. Of others, the first is on the target's node and the second is not, as far as the class has such Pods.
func (c *cluster) witnesses(class set, home string, near bool) (one, two *pod) {
	one = c.senderAt[class.first()]
	for i := range class.all() {
		switch p := c.senderAt[i]; {
		case near, two == nil && p.node != home:
			two = p
		case p.node == home && one.node != home, one == two && p.node != two.node:
			one = p
		}
		if !near && two != nil && one.node == home {
			break
		}
	}
	return one, cmp.Or(two, one)
}

// fromInside adds to a line what becomes of the connections of every Pod. Of each class one Pod dials. Where nodes may
// matter two do, on different nodes, and if these disagree, one on each node.
func (c *cluster) fromInside(l *line, q dialling) {
	classes, near := c.classes(&q)
	home := ""
	if len(q.near) > 0 {
		home = q.near[0].node
	}
	byAddress := admitsByAddress(q.to...)
	plain := !slices.ContainsFunc(q.near, func(p *pod) bool { return !p.kind.plain() })
	of := c.scratch
	for _, class := range classes {
		first := c.senderAt[class.first()]
		isNear := near.has(first.index)
		dial := func(p *pod) *outcome {
			o := q.dial(p)
			o.anyone = !isNear && o.probe.From == c.address(p)
			return o
		}
		one, two := c.witnesses(class, home, isNear)
		var agreed *outcome
		switch {
		case q.byNode || !c.alike() || first.kind.hostNetwork && byAddress:
		case !isNear && plain && first.kind.plain():
			agreed = dial(two)
		default:
			if agreed = dial(one); two != one && !agreed.same(dial(two)) {
				agreed = nil
			}
		}
		byNode := map[string]*outcome{}
		for i := range class.all() {
			if of[i] = agreed; agreed != nil {
				continue
			}
			p := c.senderAt[i]
			where := p.node
			if !c.alike() && len(c.pods) <= eachPod || c.differs(p.node) || isNear && c.policies != nil &&
				class.len() <= eachPod {
				where = "Pod " + p.name
			}
			if byNode[where] == nil {
				byNode[where] = dial(p)
			}
			of[i] = byNode[where]
		}
	}
	for _, w := range c.dialling {
		if w.elsewhere && !l.isTested() || l.isElsewhere() && w.rank() > 0 {
			continue
		}
		o := of[w.clients[0].index]
		if slices.ContainsFunc(w.clients[1:], func(p *pod) bool { return of[p.index] != o }) {
			var each []*outcome
			for _, p := range w.clients {
				each = append(each, of[p.index].from(c.address(p), c.ordinal(p)))
			}
			o = merge(each)
		}
		l.add(w.client, o)
	}
}

// dial makes a connection for each way that it can take.
func (c *cluster) dial(f sim.Flow) []sim.Branch {
	branches, err := c.world.Branches(f)
	c.err = cmp.Or(c.err, err)
	return branches
}

// podNameLabel is on each Pod of a StatefulSet, and so is podIndexLabel.
const (
	podNameLabel  = "statefulset.kubernetes.io/pod-name"
	podIndexLabel = "apps.kubernetes.io/pod-index"
)

// ordinal returns the name of a StatefulSet's Pod if some policy selects such Pods one by one, and else "".
func (c *cluster) ordinal(p *pod) string {
	if p.Pod == nil || !c.asked.singlePods {
		return ""
	}
	return p.Labels[podNameLabel]
}
