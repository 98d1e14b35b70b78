package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"towtank/internal/netpol"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Invariant 8: what a node does with a new connection is the verdict of one of its policyStates. Every connection that
// arrives anywhere is looked at, whoever made it. policytrials.go makes more, and looks at those that are dropped.

// policing is what the Checker keeps for that.
type policing struct {
	enforced bool // by the agents' settings
	policed  bool // and a node was told of a policy once
	nesting  bool // a Service may have led on to another
	states   map[*sim.Node]*policyStates
	starting []string // Pods whose ADD is not answered yet
	drawn    uint64   // see draw
	leaked   map[string]bool
	// everExternal has the externalPorts of all Services that any node was told of.
	everExternal map[Target]bool
	// everLeft has the ClusterIPs of all Services that were labelled for another proxy.
	everLeft map[netip.Addr]bool

	running   []*sim.Source
	runningAt map[netip.Addr]*sim.Source
	listedAt  uint64 // the number of the world's events when those were listed
}

// listRunning lists the running Pods, if one may have started since the last time.
func (c *Checker) listRunning() {
	if c.runningAt != nil && c.listedAt == c.w.Events() {
		return
	}
	c.running, c.runningAt, c.listedAt = nil, map[netip.Addr]*sim.Source{}, c.w.Events()
	for _, key := range c.w.RunningPods() {
		if src, err := c.w.PodSource(key); err == nil && src.NS != nil && src.Pod != "" {
			c.running = append(c.running, src)
			c.runningAt[src.Addr(false)], c.runningAt[src.Addr(true)] = src, src
			if h := c.states[src.Node]; h != nil {
				h.had[src.Addr(false)], h.had[src.Addr(true)] = src, src
			}
		}
	}
	delete(c.runningAt, netip.Addr{})
	for _, n := range c.w.Nodes() {
		if h := c.states[n]; h != nil && n.AgentRuns() && n.Idle() {
			maps.DeleteFunc(h.had, func(a netip.Addr, pod *sim.Source) bool {
				return c.runningAt[a] != pod && !n.HasContainerAt(a)
			})
		}
	}
}

// podAt returns the running Pod that has an address on its first interface, "" if none has.
func (c *Checker) podAt(a netip.Addr) string {
	if c.listRunning(); c.runningAt[a] != nil && c.w.PodRuns(c.runningAt[a].Pod) {
		return c.runningAt[a].Pod
	}
	return ""
}

// nodeOfPodAt returns the node of that Pod, nil if there is none.
func (c *Checker) nodeOfPodAt(a netip.Addr) *sim.Node {
	if c.podAt(a) == "" {
		return nil
	}
	return c.runningAt[a].Node
}

func connectionOf(from netip.Addr, to netip.AddrPort, proto uint8) netpol.Connection {
	return netpol.Connection{From: netpol.End{Addr: from}, To: netpol.End{Addr: to.Addr()}, Port: to.Port(),
		Proto: netpol.Protocol(proto)}
}

// arrived judges a new connection that came to a socket's address, from the source that is seen there.
func (c *Checker) arrived(f sim.Flow, seen netip.Addr, at netip.AddrPort) {
	if !c.policed || c.w.AfterEffect == nil || f.Bind.IsValid() {
		return
	}
	own := f.From.AddrTo(f.To)
	if f.From.Pod != "" && (c.podAt(own) != f.From.Pod || own == at.Addr()) {
		return // it has ended, uses a secondary interface, or calls itself
	}
	if f.From.Pod != "" {
		c.leak(f, f.From.Node, netpol.Egress, c.leavesAs(f, own, at))
	}
	n := c.nodeOfPodAt(at.Addr())
	if n != nil && (f.From.Pod != "" || f.From.Node != n) && !c.leftBehind(n, at.Addr()) {
		c.leak(f, n, netpol.Ingress, c.entersAs(f, n, seen, at))
	}
}

// leftBehind reports whether a container on another node also has the address of a Pod, because that node's agent is
// down and cannot remove it. The connection may have arrived at that container.
func (c *Checker) leftBehind(n *sim.Node, a netip.Addr) bool {
	return slices.ContainsFunc(c.w.Nodes(), func(o *sim.Node) bool {
		return o != n && !o.AgentRuns() && o.HasContainerAt(a)
	})
}

// inTransit reports whether an address is that of a sandbox of the node that is being made or taken down, or that
// its Pod has replaced. It may be a subject and a peer, or not.
func (c *Checker) inTransit(n *sim.Node, a netip.Addr) bool {
	if c.podAt(a) != "" || n.Netns().HasAddress(a) {
		return false
	}
	machine, _ := c.w.Answers(netip.AddrPortFrom(a, 0), 0)
	return machine == n.Name()
}

// leavesAs returns the connections of which the client's node has judged one; none if that cannot be told.
func (c *Checker) leavesAs(f sim.Flow, own netip.Addr, at netip.AddrPort) []netpol.Connection {
	n, dialled := f.From.Node, netip.AddrPortFrom(f.To, f.Port)
	if c.inTransit(n, at.Addr()) {
		return nil
	}
	endpoint, asDialled := connectionOf(own, at, f.Proto), connectionOf(own, dialled, f.Proto)
	if at == dialled || endpoint.Proto == "" {
		return []netpol.Connection{asDialled}
	}
	if c.isTransport(f.To) && !n.Netns().HasAddress(f.To) {
		if c.mayServe(n, Target{At: dialled, Proto: f.Proto}) {
			return []netpol.Connection{endpoint, asDialled}
		}
		return []netpol.Connection{asDialled} // a node port or a host port, which the other node translates
	}
	a := c.view(n).Dial(reference.Client{Addr: own, Kind: reference.LocalPod}, dialled, f.Proto)
	switch {
	case a.Nested, (!a.Known || !n.Idle()) && c.nesting:
		return nil
	case c.w.Options().NoProxyAll && (!a.Known || c.everLeft[f.To] && !calm(n)):
		// The agent ignores the Service, and a proxy on the host picks the endpoint.
	case inCIDRs(c.opts.ServiceCIDRs, f.To) || a.Known && n.Idle():
		return []netpol.Connection{endpoint}
	}
	return []netpol.Connection{endpoint, asDialled} // another node may have served the address
}

// mayServe reports whether a node may take a port of another node's address for a Service's external address.
func (c *Checker) mayServe(n *sim.Node, t Target) bool {
	for _, svc := range n.Told().Services { //determinism:ignore it is any of them
		if slices.Contains(externalPorts(svc), t) {
			return true
		}
	}
	return c.everExternal[t] && !calm(n)
}

// externalPorts returns the ports of a Service on its external IPs and load-balancer IPs.
func externalPorts(svc *corev1.Service) (list []Target) {
	texts := slices.Clone(svc.Spec.ExternalIPs)
	for _, in := range svc.Status.LoadBalancer.Ingress {
		texts = append(texts, in.IP)
	}
	for _, a := range parsed(texts) {
		for _, p := range svc.Spec.Ports {
			at := netip.AddrPortFrom(a, uint16(p.Port))
			list = append(list, Target{At: at, Proto: kube.ProtocolNumber(p.Protocol)})
		}
	}
	return list
}

// noteNesting notes whether a slice may lead to another Service: somebody wrote an endpoint that is no Pod.
func (c *Checker) noteNesting(s *discoveryv1.EndpointSlice) {
	if by := s.Labels[discoveryv1.LabelManagedBy]; by == "towtank" || by == "endpointslice-controller.k8s.io" {
		return
	}
	for _, e := range s.Endpoints {
		for _, text := range e.Addresses {
			ip, _ := netip.ParseAddr(text)
			c.nesting = c.nesting || c.podNetwork(ip) == nil
		}
	}
}

// entersAs returns the connections of which the server's node has judged one.
func (c *Checker) entersAs(f sim.Flow, n *sim.Node, seen netip.Addr, at netip.AddrPort) []netpol.Connection {
	if !n.Netns().HasAddress(seen) && !Unroutable(seen) {
		return []netpol.Connection{connectionOf(seen, at, f.Proto)}
	}
	// The node has translated the source, after its verdict.
	out := []netpol.Connection{connectionOf(f.From.AddrTo(f.To), at, f.Proto)}
	if from := f.From.Node; from != nil && from != n {
		out = append(out, connectionOf(from.Transport(seen.Is6()), at, f.Proto))
	}
	if at.Addr() != f.To && (f.From.Pod == "" || f.From.Node != n && n.Netns().HasAddress(f.To)) &&
		c.w.Options().NoProxyAll {
		out = append(out, connectionOf(seen, at, f.Proto)) // kube-proxy has masqueraded the client before the verdict
	}
	if at.Addr() != f.To && c.nesting {
		return nil // where one Service leads on to another, the node is the client
	}
	return out
}

// leak notes a failure unless the node may allow one of the connections.
func (c *Checker) leak(f sim.Flow, n *sim.Node, d netpol.Direction, one []netpol.Connection) {
	if len(one) == 0 {
		return
	}
	c.count++
	why := ""
	for _, x := range slices.Backward(one) {
		may, s, x := c.may(true, n, d, x)
		if may {
			return
		}
		why = "the node has not synced its policies"
		if r := s.Denial(d, x); r != nil {
			why = r.Text
		}
	}
	c.policyFailure(n, f, "leak", "passes, though no state that the node was told of allows it: "+why)
}

// policyFailure notes a failure of invariant 8, once for each client, node and sort.
func (c *Checker) policyFailure(n *sim.Node, f sim.Flow, sort, what string) {
	key := n.Name() + " " + f.From.Name + " " + sort
	if c.leaked[key] {
		return
	}
	c.leaked[key], f.SPort = true, 0
	c.pending = append(c.pending, Result{ID: 8, Node: n.Name(), Flow: &f, Detail: fmt.Sprintf("%s -> %s/%s %s",
		f.From.Name, netip.AddrPortFrom(f.To, f.Port), packet.ProtoName(f.Proto), what)})
}

// wayFrom returns the way of a client to an address, without an endpoint.
func wayFrom(src *sim.Source, to netip.AddrPort, proto uint8) netpol.Way {
	w := netpol.Way{Client: netpol.End{Addr: src.AddrTo(to.Addr()), Pod: src.Pod}, Dialled: to,
		Proto: netpol.Protocol(proto)}
	if src.Node != nil {
		w.ClientNode = src.Node.Name()
	}
	return w
}

// denier returns a node whose policies may drop a connection to an endpoint, nil if none may. The endpoint may be
// invalid.
func (c *Checker) denier(w netpol.Way, endpoint netip.AddrPort) *sim.Node {
	if !c.policed {
		return nil
	}
	w.Server.Addr, w.Port = endpoint.Addr(), endpoint.Port()
	if n := c.podNetwork(endpoint.Addr()); n != nil && c.inTransit(n, endpoint.Addr()) {
		return n
	}
	if x := w.Egress(); w.Client.Pod != "" && x.To.Addr.IsValid() {
		if may, _, _ := c.may(false, c.w.Node(w.ClientNode), netpol.Egress, x); may {
			return c.w.Node(w.ClientNode)
		}
	}
	n := c.nodeOfPodAt(endpoint.Addr())
	if n == nil {
		return nil
	}
	w.ServerNode = n.Name()
	nodes := map[string]*corev1.Node{}
	for _, name := range []string{w.ClientNode, w.Entry} {
		nodes[name], _ = c.get(kube.KindNode, "", name).(*corev1.Node)
	}
	for _, x := range w.Ingress(nodes) {
		if may, _, _ := c.may(false, n, netpol.Ingress, x); may {
			return n
		}
	}
	return nil
}

// denied reports whether policies may drop a connection that goes straight to its address.
func (c *Checker) denied(f sim.Flow) bool {
	to := netip.AddrPortFrom(f.To, f.Port)
	return c.policed && c.denier(wayFrom(f.From, to, f.Proto), to) != nil
}

// dialDenied reports whether policies may drop a connection to a Service.
func (c *Checker) dialDenied(d *dial, a *reference.Answer) bool {
	if !c.policed {
		return false
	}
	w := wayFrom(d.src, d.At, d.Proto)
	w.Entry, w.Kept = d.decider.Name(), a.Local || c.opts.DSR || a.Direct
	if d.src.Pod == "" && d.src.Node != nil && d.src.Node != d.decider {
		w.Client.Addr = d.client.Addr
	}
	// Where one Service leads on to another, neither the first endpoint is known nor the source.
	return a.Nested || c.denier(w, netip.AddrPort{}) != nil ||
		slices.ContainsFunc(a.Backends, func(b netip.AddrPort) bool { return c.denier(w, b) != nil })
}
