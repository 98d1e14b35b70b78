// Package frames checks every frame that a node sends on the network: its source address (invariant 4), and whether it
// is encrypted (14).
package frames

import (
	"net/netip"

	"towtank/internal/invariant"
	"towtank/internal/invariant/history"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/packet"
)

var (
	// SourceRule and EncryptionRule also apply on real nodes.
	SourceRule = invariant.NewRule(4, "frame-source",
		"A node sends from its own addresses, from a dialled address, and without tunnels from the client Pod's.")
	EncryptionRule = invariant.NewRule(14, "encryption",
		"With `encryption: required`, no Pod traffic is readable on the network, and none is accepted in clear text.")
	establishedRule = invariant.NewRule(4, "established-source",
		"A TCP connection keeps its source address while the same Egress applies to its Pod.")
)

// The reasons for which these rules cannot judge a frame.
const (
	noExchange    invariant.Reason = "sent-by-the-kernel"
	egressChanged invariant.Reason = "egress-changed"
)

// Checker checks the frames of one world.
type Checker struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge

	trace            uint64 // of the exchange that sent is about
	sourceUses       []sourceUse
	connectionsByPod map[history.PodFamily]*podConnections
}

// New returns a checker.
func New(h *history.Cluster, j *invariant.Judge) *Checker {
	c := &Checker{world: h.World, cluster: h, judge: j, connectionsByPod: map[history.PodFamily]*podConnections{}}
	h.BeforeEgressChange = c.markEgressChangedOnNode
	return c
}

// Frame checks a frame that a machine sends on the fabric.
func (c *Checker) Frame(from string, p *packet.Packet) {
	c.checkEncryption(from, p)
	p = p.Unsealed()
	n := c.world.Node(from)
	if n == nil {
		if p.IsIP() {
			c.isForwarded(nil, p) // what a node then passes on is not of its making
		}
		return
	}
	if p.EthType != packet.EthARP && (!p.IsIP() || (p.Src.IsLinkLocalUnicast() && p.Src.Is6()) || c.isForwarded(n, p)) {
		return
	}
	f := frame{cluster: c.cluster, node: n, Packet: p}
	if p.IsIP() && p.Inner == nil && !c.checkEstablished(f) {
		return
	}
	has := func(a netip.Addr) bool { return a == n.Transport(a.Is6()) }
	why := BadSource(p, has, c.cluster.IsTransport)
	judged := true
	switch {
	case why != "" || p.EthType == packet.EthARP:
	case p.Inner == nil || p.IsICMPError():
		why, judged = c.badPlainSource(n, p)
	case p.Inner.IsIP():
		why = c.badInnerSource(n, p.Inner)
	}
	if !judged {
		c.judge.Skip(SourceRule, noExchange)
		return
	}
	sourceCheck.Decide(c.judge, f, SourceFailure(from, why, p))
}

// sourceUse is with which source a node sent a packet of the exchange that is under way.
type sourceUse struct {
	node *sim.Node
	src  netip.Addr
}

// badPlainSource says what is wrong with the source of a packet that is not in a tunnel, and whether it can tell.
func (c *Checker) badPlainSource(n *sim.Node, p *packet.Packet) (why string, judged bool) {
	isPodSource := c.cluster.PodNetwork(p.Src) != nil
	if !isPodSource && n.Netns().HasAddress(p.Src) {
		return "", true
	}
	e, known := c.world.Exchange(p)
	// The agent may not have heard yet that the pool or the Node of a Pod is gone.
	isPodDestination := func(v *reference.View) bool { return v.IsPooled(p.Dst) || v.NodeOf(p.Dst) != "" }
	switch {
	case known && p.Src == e.Dialled: // an answer, in the name of the address that was dialled
	case isPodSource && c.cluster.Options.Tunnelled:
		return "an address of a Pod network leaves the node outside the tunnel", true
	case isPodSource && e.Answered:
	case p.IsICMPError() && p.Inner.Dst == p.Src: // a Pod, or the node that serves an address, refuses a packet
	case !known:
		return "", false
	case isPodSource && isRejection(p):
	case isPodSource && c.cluster.PodNetwork(p.Dst) == nil && !c.cluster.IsTransport(p.Dst) && !c.cluster.Ever(n, isPodDestination):
		return "an address of a Pod network leaves the cluster", true
	case isPodSource && p.Src != e.Src && p.Src != n.Gateway(p.Src.Is6()):
		return "it is another Pod's address than the client's", true
	case !isPodSource && p.Src != e.Src:
		return "the node does not have the source address, and nobody dialled it", true
	}
	return "", true
}

// isForwarded reports whether this node only passes on a packet that another machine has sent with the same source. That
// happens when somebody still sends to the node that held an address before.
func (c *Checker) isForwarded(n *sim.Node, p *packet.Packet) bool {
	if p.Trace == 0 {
		return false
	}
	if p.Trace != c.trace {
		c.trace = p.Trace
		c.sourceUses = c.sourceUses[:0]
	}
	for _, s := range c.sourceUses {
		if s.src == p.Src {
			return s.node != n
		}
	}
	c.sourceUses = append(c.sourceUses, sourceUse{n, p.Src})
	return false
}

// badInnerSource says what is wrong with the source of a packet in a tunnel.
func (c *Checker) badInnerSource(n *sim.Node, p *packet.Packet) string {
	e, known := c.world.Exchange(p)
	if !known || e.Answered || isRejection(p) || p.Src == e.Src || p.Src == e.Dialled || p.Src == n.Gateway(p.Src.Is6()) {
		return ""
	}
	if c.cluster.PodNetwork(p.Src) != nil {
		return "the source inside the tunnel is another Pod's address than the client's"
	}
	if n.Netns().HasAddress(p.Src) {
		return ""
	}
	return "the source inside the tunnel is neither the client's nor the node's"
}

// isRejection reports whether a packet is a refusal: an answer, by the kernel of whom it came to.
func isRejection(p *packet.Packet) bool {
	return p.IsICMPError() || (p.Proto == packet.ProtoTCP && p.TCPFlags&packet.RST != 0)
}
