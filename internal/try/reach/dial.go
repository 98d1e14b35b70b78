package reach

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/scenarios/lang"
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
	classes = refine(refine(slices.Clone(c.kinds), c.underForeign), c.underClusterNames)
	for _, s := range q.splits {
		classes = refine(classes, s)
	}
	for _, d := range q.to {
		for _, s := range c.accessTo(d).splits {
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
	byAddress := c.admitsByAddress(q.to)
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

// attempt is one connection.
type attempt struct {
	from     *pod // nil if the client is no Pod
	flow     sim.Flow
	protocol corev1.Protocol
	sim.Branch
	// probe repeats it, and why is nil if it was answered.
	probe lang.Probe
	why   *cause
	// onNode is set if the connection is meant to stay on the client's node.
	onNode bool
	// proxied is set if it comes from outside through a Service whose externalTrafficPolicy is Cluster.
	proxied bool
	// anywhere is as in destination.
	anywhere bool
}

// record adds a connection to an outcome.
func (c *cluster) record(o *outcome, a attempt) {
	d := destination{at: a.At, protocol: a.protocol, anywhere: a.anywhere}
	if a.Denied != nil {
		d.at = a.Denied.To
	}
	server := c.podAt[d.at.Addr()]
	doubt := c.ownNode(&a, d, server)
	if doubt == nil && d.at.IsValid() && (a.why == nil || a.why.verdict == Blocked || a.why.leaves) {
		doubt = cmp.Or(c.doubtOf(a.from, a.flow, d, a.Branch), c.byProxy(a, d, server))
	}
	passed, weight := o.passed, 1
	if server != nil && server != a.from {
		weight = server.weight
	}
	o.count(a.why, a.probe, a.Verdict, weight)
	if doubt != nil {
		o.doubts = union(o.doubts, doubt)
	} else if a.why != nil && a.why.verdict == Blocked {
		o.certain = true
	}
	at := door{port: d.at.Port(), v6: d.at.Addr().Is6()}
	if server != nil {
		at.workload, at.server = server.of.name, c.ordinal(server)
	}
	switch {
	case server != nil && server == a.from && a.why == nil:
		o.passed, o.itself = passed, true
	case !d.at.IsValid():
	case a.why == nil || a.why.verdict == Unknown:
		o.open = union(o.open, at)
	default:
		o.shut = union(o.shut, at)
	}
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

// ownNode handles a connection that passed only because a node always reaches its own Pods, where nothing in the input
// puts client and server on one node. It turns it into the connection from another node, and may return a doubt.
func (c *cluster) ownNode(a *attempt, d destination, server *pod) (doubt *cause) {
	from := a.from
	if from == nil || !from.kind.hostNetwork || server == nil || server.node != from.node || len(server.guards) == 0 ||
		a.why != nil || a.onNode || from.placement == onEach || server.placement == onEach ||
		from.placement == placed && server.placement == placed {
		return nil
	}
	far, ok := c.fromAnotherNode(server, d)
	if !ok || far.why == nil || far.why.verdict != Blocked {
		return nil
	}
	far.from = from
	*a = far
	if from.placement == attracted || server.placement == attracted {
		return because(Unknown, "%s uses its node's network, so it reaches %s only if their podAffinity puts both on "+
			"one node", from.of.id, server.of.id)
	}
	return nil
}

// fromAnotherNode dials a Pod from a node that is not its own, and reports whether there is one.
func (c *cluster) fromAnotherNode(server *pod, d destination) (a attempt, ok bool) {
	i := slices.IndexFunc(c.nodes, func(n *sim.Node) bool { return n.Name() != server.node })
	if i < 0 {
		return a, false
	}
	from := lang.Address{Kind: lang.AddrNode, Node: ref(c.nodes[i])}
	return c.dialPod(sim.Flow{From: c.world.NodeSource(c.nodes[i])}, from, server, d), true
}

// blocked is the cause where policies have dropped a connection as they are meant to; else nil.
func (c *cluster) blocked(b sim.Branch) *cause {
	if b.Denied == nil || b.Verdict != sim.Drop {
		return nil
	}
	block := c.policies.Block(b.Denied.Direction, c.policies.Connection(*b.Denied))
	if block != nil && block.Isolated && b.Denied.Direction == netpol.Egress {
		return c.byOwnPolicies
	}
	return c.blockedBy(block)
}

// blockedBy is a block as a cause.
func (c *cluster) blockedBy(block *netpol.Block) *cause {
	if block != nil && c.blocks[block] == nil {
		why := because(Blocked, "%s", block.Text)
		for _, id := range block.Policies {
			why.policies = append(why.policies, c.givenAs(id))
		}
		c.blocks[block] = why
	}
	return c.blocks[block]
}
