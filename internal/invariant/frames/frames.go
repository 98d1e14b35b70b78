package check

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// frame checks a frame that a machine sends on the fabric (invariant 4): whose addresses a node sends
// with.
func (c *Checker) frame(from string, p *packet.Packet) {
	c.inClear(from, p)
	p = p.Unsealed()
	n := c.w.Node(from)
	if n == nil {
		if p.IsIP() {
			c.forwarded(nil, p) // what a node then passes on is not of its making
		}
		return
	}
	has := func(a netip.Addr) bool { return a == n.Transport(a.Is6()) || c.kernelMayPick(n, a) }
	if p.EthType == packet.EthARP {
		c.badFrame(n, BadSource(p, has, c.isTransport), p)
		return
	}
	if !p.IsIP() || p.Src.IsLinkLocalUnicast() && p.Src.Is6() {
		return
	}
	if c.forwarded(n, p) {
		return
	}
	if p.Inner == nil {
		switch first, is := c.left(p); {
		case is == moved && !Unroutable(p.Src):
			return
		case is == known && first != p.Src:
			c.badFrame(n, fmt.Sprintf("an established connection changed its address from %s", first), p)
			return
		}
	}
	if p.Inner == nil && c.leftBy(n, p) {
		return
	}
	why := BadSource(p, has, c.isTransport)
	switch {
	case why != "":
	case p.Inner == nil || p.IsICMPError():
		why = c.outside(n, p)
	case p.Inner.IsIP():
		why = c.inside(n, p.Inner)
	}
	c.badFrame(n, why, p)
}

// kernelMayPick reports whether a tunnel packet may have an address that somebody added to the node. On the kernel's
// datapath the host chooses the source, in IPv6 by RFC 6724
// (docs/reference/nodes.md). It never takes one of the agent's.
func (c *Checker) kernelMayPick(n *sim.Node, a netip.Addr) bool {
	return a.Is6() && c.w.Options().Datapath == "system" && n.Netns().HasAddress(a) && !agentHasPut(n, a)
}

func agentHasPut(n *sim.Node, a netip.Addr) bool {
	return n.Netns().HasAddress(a) && slices.ContainsFunc(n.Netns().Dump(), func(o datapath.Object) bool {
		ours, ok := o.(host.Address)
		return ok && ours.Prefix.Addr() == a
	})
}

// forwarded reports whether this node only passes on a packet that another machine has sent with the same source. That
// happens when somebody still sends to the node that held an address before.
func (c *Checker) forwarded(n *sim.Node, p *packet.Packet) bool {
	if p.Trace == 0 {
		return false
	}
	if p.Trace != c.trace {
		c.trace, c.sent = p.Trace, c.sent[:0]
	}
	for _, s := range c.sent {
		if s.src == p.Src {
			return s.node != n
		}
	}
	c.sent = append(c.sent, sent{n, p.Src})
	return false
}

// sent is with which source a node sent a packet of the exchange that is under way.
type sent struct {
	node *sim.Node
	src  netip.Addr
}

// outside says what is wrong with the source of a packet that is not in a tunnel.
func (c *Checker) outside(n *sim.Node, p *packet.Packet) string {
	home := c.podNetwork(p.Src)
	if home == nil && n.Netns().HasAddress(p.Src) {
		return ""
	}
	e, known := c.w.Exchange(p)
	switch {
	case known && p.Src == e.Dialled:
		return "" // an answer, in the name of the address that was dialled
	case home != nil && (p.Proto != packet.ProtoTCP || p.TCPFlags&packet.SYN == 0) && c.isOfDeletedPod(n, p.Dst):
		return "" // the host did not masquerade the connection when it began, because a Pod had the destination
	case home != nil && c.opts.Tunnelled:
		return "an address of a Pod network leaves the node outside the tunnel"
	case home != nil && !known, home != nil && e.Answered:
		return ""
	case p.IsICMPError() && p.Inner.Dst == p.Src:
		return "" // the Pod, or the node that serves the address of a Service, refuses what was sent to it
	case home != nil && p.Proto == packet.ProtoTCP && p.TCPFlags&packet.SYN == 0:
		return "" // see left: without tunnels a kernel may take an established connection for another
	case home != nil && p.Proto != packet.ProtoTCP && !n.Idle():
		return "" // the same, until the agent has flushed it: so it does if the Pod has another Egress
	case home != nil && c.podNetwork(p.Dst) == nil && !c.isTransport(p.Dst) &&
		!c.ever(n, func(v *reference.View) bool { return v.IsPooled(p.Dst) }):
		return "an address of a Pod network leaves the cluster"
	case home != nil && p.Src != e.Src && p.Src != n.Gateway(p.Src.Is6()):
		return "it is another Pod's address than the client's"
	case home != nil, known && p.Src == e.Src:
		return ""
	case !known, c.mayHave(n, p.Src):
		return "" // nobody's exchange: what the kernel makes by itself
	case p.Proto == packet.ProtoTCP && p.TCPFlags&packet.SYN == 0:
		return "" // an established connection keeps its address, or dies of it
	}
	return "the node does not have the source address, and nobody dialled it"
}

// inside says what is wrong with the source of a packet in a tunnel.
func (c *Checker) inside(n *sim.Node, p *packet.Packet) string {
	e, known := c.w.Exchange(p)
	if !known || e.Answered || refuses(p) || p.Src == e.Src || p.Src == e.Dialled || p.Src == n.Gateway(p.Src.Is6()) {
		return ""
	}
	if c.podNetwork(p.Src) != nil {
		return "the source inside the tunnel is another Pod's address than the client's"
	}
	if n.Netns().HasAddress(p.Src) {
		return ""
	}
	return "the source inside the tunnel is neither the client's nor the node's"
}

// refuses reports whether a packet is a refusal: an answer, by the kernel of whom it came to.
func refuses(p *packet.Packet) bool {
	return p.IsICMPError() || p.Proto == packet.ProtoTCP && p.TCPFlags&packet.RST != 0
}

// podNetwork returns the node whose Pod network an address is in, or whose Pod has it from an IPPool; nil if none.
func (c *Checker) podNetwork(a netip.Addr) *sim.Node {
	for _, n := range c.w.Nodes() {
		for _, p := range n.PodCIDRs() {
			if p.Contains(a) {
				return n
			}
		}
	}
	for _, o := range c.w.Kube.List(kube.KindIPPool) {
		for _, s := range o.(*v1beta1.IPPool).Status.IPAddresses {
			if s.Owner.Pod != nil && s.IPAddress == a.String() {
				return c.w.Node(s.Owner.Pod.Node)
			}
		}
	}
	return nil
}

// isOfDeletedPod reports whether a Pod once had an address from an IPPool, and a node knows no Pod with it now. The
// host routes such an address like any foreign one.
func (c *Checker) isOfDeletedPod(n *sim.Node, a netip.Addr) bool {
	return c.everPooled[a.String()] && c.ever(n, func(v *reference.View) bool {
		home := v.NodeOf(a)
		return home == "" || home == n.Name() && !n.HasContainerAt(a)
	})
}

func (c *Checker) isTransport(a netip.Addr) bool {
	for _, n := range c.w.Nodes() {
		if n.Transport(a.Is6()) == a {
			return true
		}
	}
	return false
}

// badFrame notes a frame that must not be.
func (c *Checker) badFrame(n *sim.Node, why string, p *packet.Packet) {
	c.pending = append(c.pending, c.badFrames.Note(n.Name(), why, p)...)
}
