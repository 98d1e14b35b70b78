package reach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/netpol"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// attempt is one connection that was dialled.
type attempt struct {
	from *pod // nil if the client is no Pod
	flow sim.Flow
	sim.Branch
	// to is where it came to. Its address is invalid if it came nowhere.
	to destination
	// source is the address outside that the flow's source stands for, if that is another one.
	source netip.Addr
	// probe repeats it, and why is nil if it was answered. closed is why it would fail if no policy had dropped it.
	probe       lang.Probe
	why, closed *cause
	// onNode is set if the connection is meant to stay on the client's node.
	onNode bool
	// proxy is the node by which it enters a Service whose externalTrafficPolicy is Cluster.
	proxy string
}

// arrival returns where a branch came to, or where it was going when a policy dropped it.
func (c *cluster) arrival(b sim.Branch, protocol corev1.Protocol) destination {
	if b.Denied != nil {
		return c.destinationAt(b.Denied.To, protocol)
	}
	return c.destinationAt(b.At, protocol)
}

// record adds a connection to an outcome.
func (c *cluster) record(o *outcome, a attempt) {
	doubt := c.ownNode(&a)
	if a.to.addr.IsValid() && c.Plan != nil && len(c.index.all)+len(c.index.foreign) > 0 {
		doubt = cmp.Or(doubt, c.judge(&a))
	}
	c.tally(o, a.from, a.to, decision{a.why, doubt}, a.probe, a.Verdict)
}

// compute adds a connection to an outcome without sending a packet.
func (c *cluster) compute(o *outcome, k link) {
	c.tally(o, k.client, k.to, c.decide(k, c.real), lang.Probe{}, "")
}

func (c *cluster) tally(o *outcome, from *pod, to destination, result decision, probe lang.Probe, got sim.Verdict) {
	why, server := result.blocked, to.pod
	if server != nil && server.kind.hostNetwork {
		server = nil
	}
	passed, weight := o.passed, 1
	if server != nil && server != from {
		weight = server.weight
	}
	o.count(why, probe, got, weight)
	if result.doubt != nil {
		o.doubts = union(o.doubts, result.doubt)
	} else if why != nil && why.verdict == Blocked {
		o.certain = true
	}
	at := door{port: to.port, v6: to.addr.Is6()}
	if server != nil {
		at.workload, at.server = server.of.name, c.ordinal(server)
	}
	switch {
	case server != nil && server == from && why == nil:
		o.passed, o.itself = passed, true
	case !to.addr.IsValid():
	case why == nil || why.verdict == Unknown:
		o.open = union(o.open, at)
	default:
		o.shut = union(o.shut, at)
	}
}

// linkSeen returns an attempt as the policies of the simulation saw it.
func (c *cluster) linkSeen(a *attempt) link {
	f, family := a.flow, policy.Family(a.to.addr)
	own, seen := cmp.Or(f.Bind, f.From.Addr(f.To.Is6())), a.Source
	if a.Denied != nil {
		seen = a.Denied.From
	}
	k := link{client: a.from, to: a.to}
	switch {
	case f.From.Ext != nil:
		// A node checks its own Pods' policies before it masquerades a client.
		if !seen.IsValid() || a.Denied == nil && a.to.pod != nil && a.proxy == a.to.pod.node {
			seen = own
		}
		if k.from.addr = seen; seen == own {
			k.from.standsFor = a.source
		}
	case a.from == nil || a.from.kind.hostNetwork:
		k.from.addr = cmp.Or(seen, c.gateway(f.From.Node.Name(), family))
		k.local = a.to.pod != nil && a.to.pod.node == f.From.Node.Name()
	default:
		k.from.addr = cmp.Or(seen, own)
		k.from.pod = c.podAt[k.from.addr]
		if c.dns != nil {
			k.names = c.dns.received.Sure(own, a.to.addr).Sure
		}
	}
	return k
}

// judge replaces the verdict of the switches with that of the sets, if a made-up address has decided it. It returns
// what puts the verdict in doubt, or nil.
func (c *cluster) judge(a *attempt) *cause {
	k := c.linkSeen(a)
	real := c.decide(k, c.real)
	simulated := real
	if c.namesAddresses {
		simulated = c.decide(k, c.simulated)
	}
	dropped := a.why != nil && a.why.verdict == Blocked
	isTie := simulated.doubt != nil && simulated.doubt.of == nil && simulated.doubt.policies == nil
	switch denied := simulated.blocked != nil; {
	case (dropped || a.why == nil) && dropped != denied && !isTie:
		if !c.isSampled(k) {
			c.disagreements = union(c.disagreements, fmt.Sprintf("%s -> %s", a.probe.From, a.probe.To))
			return c.once("The simulated switch and the computed policies disagree. This is a bug in Towtank")
		}
	case denied != (real.blocked != nil):
		c.overruled = true
		a.why, a.probe, a.Verdict = cmp.Or(real.blocked, a.closed), lang.Probe{}, ""
	}
	if a.why != nil && a.why.verdict != Blocked && !a.why.leaves {
		return nil
	}
	if c.namesAddresses && !c.podsByAddress && real == (decision{}) {
		c.podsByAddress = c.isAllowedByNetwork(k)
	}
	return cmp.Or(real.doubt, c.byProxy(a, k))
}

// isSampled reports whether the switches may rightly differ from the sets. Then the packet decides.
func (c *cluster) isSampled(k link) bool {
	isOver := func(pods set) bool {
		return k.client != nil && pods.has(k.client.index) || k.to.pod != nil && pods.has(k.to.pod.index)
	}
	// A trace has looked up its name before, and its answers are not known here.
	if c.tracing && len(c.index.toDomains) > 0 {
		return true
	}
	// Whether a client is masqueraded before or after the policies see it depends on its path.
	isMasqueraded := k.client == nil || k.from.pod != k.client
	return !c.alike() || isMasqueraded || slices.ContainsFunc(c.index.overBudget, isOver)
}

// byProxy is the doubt about a client outside whose address the simulated agent has kept, where kube-proxy would put
// that of the node in its place, if policies treat the two differently. Otherwise it is nil.
func (c *cluster) byProxy(a *attempt, k link) *cause {
	if a.proxy == "" || c.gatewayOf[k.from.addr] != "" || !admitsByAddress(k.to) {
		return nil
	}
	k.from = end{addr: c.gateway(k.to.pod.node, policy.Family(k.to.addr))}
	if asNode := c.decide(k, c.real); asNode.doubt == nil && (asNode.blocked == nil) == (a.why == nil) {
		return nil
	}
	return c.once("The Pods of %s admit clients by their addresses, but kube-proxy hides the address of a client "+
		"outside the cluster. To keep it, set externalTrafficPolicy: Local on the Service", k.to.pod.of.id)
}

// ownNode handles a connection that passed only because a node always reaches its own Pods, where nothing in the input
// puts client and server on one node. It turns it into the connection from another node, and may return a doubt.
func (c *cluster) ownNode(a *attempt) (doubt *cause) {
	from, server := a.from, a.to.pod
	if from == nil || !from.kind.hostNetwork || len(server.policies(policy.Ingress)) == 0 || server.node != from.node ||
		a.why != nil || a.onNode || sharesNode(from, server) {
		return nil
	}
	far, ok := c.fromAnotherNode(a.to)
	if !ok || far.why != nil && far.why.verdict != Blocked || c.decide(c.linkSeen(&far), c.real) == (decision{}) {
		return nil
	}
	far.from = from
	*a = far
	if from.placement == attracted || server.placement == attracted {
		return c.once("%s uses its node's network, so it reaches %s only if their podAffinity puts both on one node",
			from.of.id, server.of.id)
	}
	return nil
}

// fromAnotherNode dials a Pod from a node that is not its own, and reports whether there is one.
func (c *cluster) fromAnotherNode(d destination) (a attempt, ok bool) {
	i := slices.IndexFunc(c.nodes, func(n *sim.Node) bool { return n.Name() != d.pod.node })
	if i < 0 {
		return a, false
	}
	from := lang.Address{Kind: lang.AddrNode, Node: ref(c.nodes[i])}
	return c.dialPod(sim.Flow{From: c.world.NodeSource(c.nodes[i])}, from, d), true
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

// Doubt says why a real cluster may give another verdict for one connection than the simulation of a plan does. It
// returns "" if there is no such reason.
func Doubt(live *scenarios.Live, p *plan.Plan, f sim.Flow) string {
	c, o := newCluster(live, Options{Plan: p}), &outcome{}
	if c.asked = (&asked{}); c.policies == nil && p.Foreign == nil {
		return ""
	}
	c.tracing = true
	from := c.pods[f.From.Pod]
	for _, b := range c.dial(f) {
		if why := c.blocked(b); why != nil || b.Verdict == sim.OK {
			c.record(o, attempt{from: from, flow: f, Branch: b, to: c.arrival(b, netpol.Protocol(f.Proto)), why: why})
		}
	}
	switch {
	case o.doubtful() && o.doubts[0].of != nil:
		return o.doubts[0].of(from).text()
	case o.doubtful():
		return o.doubts[0].text()
	case c.overruled:
		return "A rule names an address that the simulation has made up for a Pod or a node. " + addNodes
	}
	return ""
}
