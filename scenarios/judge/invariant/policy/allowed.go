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
)

// Arrived checks that network policies allow the new connection f, which has reached its server. socket is the server's
// address and port, and source is the source address that the server saw. Arrived also checks the checkers' own test
// connections.
func (c *Checker) Arrived(f sim.Flow, source netip.Addr, socket netip.AddrPort) {
	if c.inUse {
		path := c.world.LastJourney()
		c.judge.Record(allowRule, c.judgeEgress(f, socket, &path))
		c.judge.Record(allowRule, c.judgeIngress(f, source, socket, &path))
	}
}

// isUnattributed reports whether the connection f has a source that policies may not attribute to its client. The
// client has bound another address, has stopped, or uses a secondary interface.
func (c *Checker) isUnattributed(f sim.Flow) bool {
	return f.Bind.IsValid() || (f.From.Pod != "" && c.cluster.PodAt(f.From.AddrTo(f.To)) != f.From.Pod)
}

// judgeEgress checks that the egress policies on the client's node allow a connection that has arrived.
func (c *Checker) judgeEgress(f sim.Flow, socket netip.AddrPort, path *journey.Journey) invariant.Verdict {
	own := f.From.AddrTo(f.To)
	switch {
	case f.From.Pod == "":
		return invariant.PassBecause("client-is-no-pod")
	case c.isUnattributed(f):
		return invariant.NotJudged(invariant.NoExpectation)
	case own == socket.Addr():
		return invariant.PassBecause("to-itself")
	case c.cluster.InTransit(f.From.Node, socket.Addr()):
		return invariant.NotJudged(inTransit)
	}
	return c.judgePassage(f, f.From.Node, netpol.Egress, c.egressCandidates(f, own, socket, path))
}

// judgeIngress checks that the ingress policies on the server's node allow a connection that has arrived.
func (c *Checker) judgeIngress(
	f sim.Flow, source netip.Addr, socket netip.AddrPort, path *journey.Journey,
) invariant.Verdict {
	n := c.cluster.NodeOfPodAt(socket.Addr())
	switch {
	case n == nil:
		return invariant.PassBecause("server-is-no-pod")
	case c.isUnattributed(f):
		return invariant.NotJudged(invariant.NoExpectation)
	case f.From.Pod != "" && f.From.AddrTo(f.To) == socket.Addr():
		return invariant.PassBecause("to-itself")
	case f.From.Pod == "" && f.From.Node == n:
		return invariant.PassBecause("from-its-own-node")
	case c.world.CanPeek() && receiver(path) != n.Name():
		return invariant.NotJudged(inTransit) // a container on another node has the address too
	}
	return c.judgePassage(f, n, netpol.Ingress, c.ingressCandidates(f, n, source, socket))
}

// receiver returns the last machine that the request has reached.
func receiver(path *journey.Journey) string {
	machine := path.Start
	for _, h := range path.Hops {
		if !h.Reply && !h.Lost {
			machine = h.To
		}
	}
	return machine
}

// egressCandidates returns the versions of the flow f that the egress policies of the client's node may have seen. The
// versions differ in their destination, which is the dialled address or the Service endpoint. The policies must allow
// at least one version. clientAddr is the client's address, and target is the endpoint that the flow has reached.
func (c *Checker) egressCandidates(
	f sim.Flow, clientAddr netip.Addr, target netip.AddrPort, path *journey.Journey,
) []netpol.Connection {
	n, dialled := f.From.Node, netip.AddrPortFrom(f.To, f.Port)
	asDialled := connectionOf(clientAddr, dialled, f.Proto)
	if target == dialled || asDialled.Proto == "" {
		return []netpol.Connection{asDialled}
	}
	// If one Service leads to another, the node's policies see the last endpoint that the node itself has chosen.
	chosenHere := func(t journey.Translation) bool { return t.AtStart && t.Node == n.Name() }
	for _, t := range path.Translations {
		if chosenHere(t) && !invariant.Unroutable(t.To.Addr()) {
			target = t.To
		}
	}
	endpoint := connectionOf(clientAddr, target, f.Proto)
	if c.cluster.IsTransport(f.To) && !n.Netns().HasAddress(f.To) {
		if c.mayServe(n, trials.Target{At: dialled, Proto: f.Proto}) {
			return []netpol.Connection{endpoint, asDialled}
		}
		if c.cluster.Options.StrictEgress && len(path.Translations) > 0 && chosenHere(path.Translations[0]) {
			return []netpol.Connection{endpoint} // the client's node has served the other node's NodePort itself
		}
		return []netpol.Connection{asDialled} // a node port or a host port, which the other node translates
	}
	a := c.cluster.View(n).Dial(reference.Client{Addr: clientAddr, Kind: reference.LocalPod}, dialled, f.Proto)
	switch {
	case !c.world.Options().ProxyAll && (!a.Known || (c.everOtherProxy[f.To] && !c.cluster.SettledAndConnected(n))):
		// The agent ignores the Service, and a proxy on the host picks the endpoint.
	case invariant.InPrefixes(c.cluster.Options.ServiceCIDRs, f.To) || (a.Known && n.Idle()):
		return []netpol.Connection{endpoint}
	}
	return []netpol.Connection{endpoint, asDialled} // another node may have served the address
}

// mayServe reports whether node n may treat the target t as a Service port, although t is on another node's address.
// This is so if a Service has the target's port, and has its address as an external IP or load-balancer IP. If node n
// has a fault or unfinished work, a Service that had them earlier counts too.
func (c *Checker) mayServe(n *sim.Node, t trials.Target) bool {
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		if slices.Contains(externalPorts(svc), t) {
			return true
		}
	}
	return c.everExternal[t] && !c.cluster.SettledAndConnected(n)
}

// externalPorts returns the ports of a Service on its external IPs and load-balancer IPs.
func externalPorts(svc *corev1.Service) (list []trials.Target) {
	texts := slices.Clone(svc.Spec.ExternalIPs)
	for _, in := range svc.Status.LoadBalancer.Ingress {
		texts = append(texts, in.IP)
	}
	for _, a := range invariant.ParseAddresses(texts) {
		for _, p := range svc.Spec.Ports {
			at := netip.AddrPortFrom(a, uint16(p.Port))
			list = append(list, trials.Target{At: at, Proto: kube.ProtocolNumber(p.Protocol)})
		}
	}
	return list
}

// ingressCandidates returns the versions of the flow f that the ingress policies of the server's node n may have seen.
// The versions differ in the client's address, because of source NAT. The policies must allow at least one version. dst
// is the server's address and port, and source is the source address that the server saw.
func (c *Checker) ingressCandidates(
	f sim.Flow, n *sim.Node, source netip.Addr, dst netip.AddrPort,
) []netpol.Connection {
	if !n.Netns().HasAddress(source) && !invariant.Unroutable(source) {
		return []netpol.Connection{connectionOf(source, dst, f.Proto)}
	}
	// The node has translated the source after it applied the policies.
	out := []netpol.Connection{connectionOf(f.From.AddrTo(f.To), dst, f.Proto)}
	if from := f.From.Node; from != nil && from != n {
		out = append(out, connectionOf(from.Transport(source.Is6()), dst, f.Proto))
	}
	if dst.Addr() != f.To && (f.From.Pod == "" || (f.From.Node != n && n.Netns().HasAddress(f.To))) &&
		!c.world.Options().ProxyAll {
		// kube-proxy has masqueraded the client before the verdict
		out = append(out, connectionOf(source, dst, f.Proto))
	}
	return out
}

// judgePassage checks that the network policies of node n allow the connection f, which the node has let pass in
// direction d. Because of NAT, the node may have seen other addresses than those in f. candidates has one entry for
// each possible set of addresses. The check passes if some version of the policies that the node may be enforcing
// allows one of the entries.
func (c *Checker) judgePassage(
	f sim.Flow, n *sim.Node, d netpol.Direction, candidates []netpol.Connection,
) invariant.Verdict {
	var first supportResult
	best := unsupported
	for i, x := range candidates {
		found := c.findSupport(supportQuery{true, n, d, x})
		if i == 0 {
			first = found
		}
		best = max(best, found.support)
		switch best {
		case byState:
			return invariant.Decide(nil)
		case byOtherFlows:
			return invariant.NotJudged(otherFlows)
		}
	}
	why := "the node has not synced its policies"
	if r := first.newest.Denial(d, first.Connection); r != nil {
		why = r.Text
	}
	failure := Failure(n, f, "passes, though no state that the node was told of allows it: "+why)
	failure.Model = "netpol.State.Judge"
	return allowCheck.Decide(verdict{support: best}, failure)
}

// ArrivedRemotely checks that network policies allow a connection that has reached its server on real nodes, rather
// than in the simulator. It reports the outcome to j. The nodes must have settled.
//
// s holds the policies in the API server, or is nil if none are enforced. w is the connection's path, and r is its
// result. client is the client's name, for messages. isChain is set if one Service may have led to another.
func ArrivedRemotely(j *invariant.Judge, s *netpol.State, w netpol.Path, client string, r sim.Result, isChain bool) {
	if s != nil && r.Arrived {
		j.Record(allowRule, judgeRemoteArrival(s, w, client, r, isChain))
	}
}

func judgeRemoteArrival(s *netpol.State, w netpol.Path, client string, r sim.Result, isChain bool) invariant.Verdict {
	if isChain || !r.To.IsValid() {
		return invariant.NotJudged(invariant.NoExpectation)
	}
	if r.To == w.Client.Addr {
		return invariant.PassBecause("to-itself")
	}
	w = s.To(w, netip.AddrPortFrom(r.To, r.Port))
	why := s.Forbids(w)
	if why == nil {
		return invariant.Decide(nil)
	}
	node := w.ServerNode
	if why.Direction == netpol.Egress {
		node = w.ClientNode
	}
	failure := invariant.Failf(node, "%s -> %s passes, though %s", client, w.Dialled, why.Text)
	failure.Model = "netpol.State.Forbids"
	return invariant.Decide(failure)
}
