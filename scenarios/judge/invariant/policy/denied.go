package policy

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/journey"
	"towtank/sim/kube"
	"towtank/sim/netpol"
	"towtank/sim/underlay"
)

// PathOf returns the path of the flow f for policy evaluation. The path has the client and the dialled address, but no
// endpoint.
func PathOf(f sim.Flow) netpol.Path {
	w := netpol.Path{Client: netpol.End{Addr: f.From.AddrTo(f.To), Pod: f.From.Pod},
		Dialled: netip.AddrPortFrom(f.To, f.Port), Proto: netpol.Protocol(f.Proto)}
	if f.From.Node != nil {
		w.ClientNode = f.From.Node.Name()
		w.NoSNAT, _ = f.From.Node.HasSetting(underlay.NoSNAT)
	}
	return w
}

// Denied checks that a node was right to drop the observed connection o because of a network policy. Some version of
// the policies that the node may be enforcing must deny the connection, with the addresses that the node saw.
//
// path is the connection's expected path, or nil. If path is set, an ingress denial must also be correct for a source
// address that the client can legitimately have on that path. This detects a denial that was caused by wrong source
// NAT.
func (c *Checker) Denied(o *trials.Observation, path *netpol.Path) {
	c.judge.Record(denyRule, c.judgeDenial(o, path))
}

func (c *Checker) judgeDenial(o *trials.Observation, path *netpol.Path) invariant.Verdict {
	f := o.Flow
	d := o.Result.Denied
	denied := connectionOf(d.From, d.To, f.Proto)
	q := supportQuery{node: c.world.Node(d.Node), direction: d.Direction, Connection: denied}
	subject := q.To.Addr
	if d.Direction == netpol.Egress {
		subject = q.From.Addr
	}
	own := c.cluster.NodeOfPodAt(subject) == q.node
	switch {
	case c.cluster.InTransit(q.node, q.To.Addr),
		c.isBeingRewired(q.node, q.To.Addr),
		d.Direction == netpol.Ingress && c.mayBeReserved(q.node, subject),
		!own && (c.cluster.InTransit(q.node, subject) || c.cluster.LastPodAt(q.node, subject) != nil):
		return invariant.NotJudged(inTransit)
	case !own:
		return invariant.Decide(Failure(q.node, f, "is dropped by a node that has no Pod with the address "+
			subject.String()+": "+d.String()))
	}
	q.FromNode = f.From.Pod == "" && f.From.Node == q.node && f.To == q.To.Addr
	if d.Direction == netpol.Egress && c.mayDenyHolder(q) {
		return invariant.Decide(nil)
	}
	found := c.findSupport(q)
	c.judge.Record(reasonRule, c.judgeExplanation(q.node, f, o.Result, found.Connection))
	v := verdict{support: found.support}
	if found.support == byState && d.Direction == netpol.Egress {
		if doubt := c.Answers.Doubt(q.node, d.From, d.To.Addr()); doubt != NoDoubt {
			c.Answers.WithoutDoubt(func() { v = verdict{support: c.findSupport(q).support, doubt: doubt} })
		}
	}
	if v.support == byState && path != nil && d.Direction == netpol.Ingress {
		v.support = c.deniesClient(q.node, *path, d.To)
		isChain := passesTwoServices(&o.Journey, d.To)
		entersElsewhere := path.Entry != "" && path.Entry != path.ClientNode // only a Pod's own node follows a chain
		v.chained = (isChain && entersElsewhere) || ((isChain || invariant.Unroutable(d.From)) && c.mayHideClient(f))
	}
	v.unmarked = q.FromNode && d.Direction == netpol.Ingress && !c.cluster.Trusted(q.node) &&
		!c.cluster.Settled(q.node)
	switch v.support {
	case byState:
		return invariant.Decide(nil)
	case byOtherFlows:
		return invariant.NotJudged(otherFlows)
	}
	failure := Failure(q.node, f, "is dropped, though every state that the node was told of allows it: "+d.String())
	failure.Model = "netpol.State.Judge"
	if found.support == byState && v.doubt == NoDoubt {
		failure.Model = "netpol.Path.Ingress"
	}
	return denyCheck.Decide(v, failure)
}

// isBeingRewired reports whether the address a belongs to a Pod on node n in which the scenario has run a command, and
// the node is busy without a fault. After "ip link del eth0", a second CNI ADD takes the address from the Pod's first
// sandbox.
func (c *Checker) isBeingRewired(n *sim.Node, a netip.Addr) bool {
	pod := c.cluster.SourceAt(a)
	return pod != nil && pod.Node == n && c.world.Tampered(pod.Pod) && !n.Faulty() && !n.Idle()
}

// mayBeReserved reports whether node n may have reserved the address a for a Pod whose interface does not exist yet.
// The agent installs a new Pod's network policies before it creates that interface. A policy may therefore drop a
// packet for the address, which is harmless because no Pod could receive the packet yet.
func (c *Checker) mayBeReserved(n *sim.Node, a netip.Addr) bool {
	return !n.Idle() && c.cluster.PodNetwork(a) == n && c.cluster.MachineWith(a) == ""
}

// mayHideClient reports whether the flow f may lose its source address when it goes to a Service whose endpoint is
// another Service. It returns false only if the client is a Pod, the Pod's node has no fault or unfinished work, and
// the reference model predicts that the Pod keeps its address.
func (c *Checker) mayHideClient(f sim.Flow) bool {
	if f.From.Pod == "" || !c.cluster.Settled(f.From.Node) {
		return true
	}
	client := reference.Client{Addr: f.From.AddrTo(f.To), Kind: reference.LocalPod}
	a := c.cluster.View(f.From.Node).Dial(client, netip.AddrPortFrom(f.To, f.Port), f.Proto)
	return !a.Known || a.HidesClient
}

// passesTwoServices reports whether a request on the given path has reached the endpoint through at least two Services.
// Policies deny a request before the last Service has translated it.
func passesTwoServices(path *journey.Journey, endpoint netip.AddrPort) bool {
	count := CountServices(path)
	if count > 0 && path.Translations[len(path.Translations)-1].To != endpoint {
		count++
	}
	return count > 1
}

// CountServices returns how many Services a request has passed through on the given path. The count can exceed 1 if the
// endpoint of one Service is the address of another.
func CountServices(path *journey.Journey) (count int) {
	for _, t := range path.Translations {
		if !invariant.Unroutable(t.To.Addr()) {
			count++
		}
	}
	return count
}

// deniesClient returns the strongest justification for node n to deny ingress to the given endpoint, which is on that
// node. The result is the constant unsupported if the node's policies give no justification. w is the connection's
// path. Because of source NAT, deniesClient tries every source address that the client may have on that path.
func (c *Checker) deniesClient(n *sim.Node, w netpol.Path, endpoint netip.AddrPort) (best support) {
	w.Server.Addr = endpoint.Addr()
	w.Port = endpoint.Port()
	w.ServerNode = n.Name()
	nodes := map[string]*corev1.Node{}
	for _, name := range []string{w.ClientNode, w.Entry} {
		nodes[name], _ = invariant.Get(c.cluster, kube.KindNode, "", name).(*corev1.Node)
	}
	for _, x := range w.Ingress(nodes) {
		best = max(best, c.findSupport(supportQuery{false, n, netpol.Ingress, x}).support)
	}
	return best
}

// MayDeny reports whether the network policies that node n may be enforcing can drop a connection to the given
// endpoint. w describes the connection's client and path.
func (c *Checker) MayDeny(n *sim.Node, w netpol.Path, endpoint netip.AddrPort) bool {
	if w.Client.Pod != "" && w.ClientNode == n.Name() {
		x := netpol.Connection{From: w.Client, To: netpol.End{Addr: endpoint.Addr()}, Port: endpoint.Port(),
			Proto: w.Proto}
		if c.findSupport(supportQuery{false, n, netpol.Egress, x}).support != unsupported {
			return true
		}
	}
	return c.cluster.NodeOfPodAt(endpoint.Addr()) == n && c.deniesClient(n, w, endpoint) != unsupported
}

// mayDenyHolder reports whether q.node may deny the connection in the query q because of the node that holds its
// destination address. A policy rule that selects nodes also matches the Egress IPs and load-balancer IPs that these
// nodes hold.
func (c *Checker) mayDenyHolder(q supportQuery) bool {
	to := q.To.Addr
	return c.cluster.PodAt(to) == "" && slices.ContainsFunc(c.world.Nodes(), func(holder *sim.Node) bool {
		if !c.cluster.Ever(q.node, func(v *reference.View) bool { return v.SaysHeld(to, holder.Name()) }) {
			return false
		}
		q.To.Holder = holder.Name()
		return c.findSupport(q).support == byState
	})
}
