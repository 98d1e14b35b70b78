// Package frames checks every frame that a node sends on the network: its source address (invariant 4), and whether it
// is encrypted (14). Start with Checker.Frame.
package frames

import (
	"net/netip"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

var (
	// SourceRule and EncryptionRule are exported because they are also checked on real nodes, outside the simulator.
	SourceRule = invariant.NewRule(4, "frame-source",
		"A node sends from its own addresses, from a dialled address, and without tunnels from the client Pod's.")
	EncryptionRule = invariant.NewRule(14, "encryption",
		"With `encryption: required`, no Pod traffic is readable on the network, and none is accepted in clear text.")
	establishedRule = invariant.NewRule(4, "established-source",
		"A TCP connection keeps its source address while the same Egress applies to its Pod.")
)

// The reasons for which the rules of this package may skip a frame instead of judging it.
const (
	noExchange    invariant.Reason = "sent-by-the-kernel"
	egressChanged invariant.Reason = "egress-changed"
)

// Checker checks the source address and the encryption of the frames that the nodes of one simulated cluster send.
type Checker struct {
	world   *sim.World
	cluster *history.Cluster
	judge   *invariant.Judge

	trace            uint64 // the trace ID of the exchange that sourceUses describes
	sourceUses       []sourceUse
	lastTunnelled    tunnelledRequest
	connectionsByPod map[history.PodFamily]*podConnections
}

// New returns a Checker that reports to j. It sets the callback h.BeforeEgressChange, so that the Checker learns when a
// Pod's Egress may change.
func New(h *history.Cluster, j *invariant.Judge) *Checker {
	c := &Checker{world: h.World, cluster: h, judge: j, connectionsByPod: map[history.PodFamily]*podConnections{}}
	h.BeforeEgressChange = c.markEgressChangedOnNode
	return c
}

// Frame checks the encryption and the source address of the frame p. sender is the name of the machine that sends the
// frame on the network.
func (c *Checker) Frame(sender string, p *packet.Packet) {
	c.checkEncryption(sender, p)
	p = p.Unsealed()
	if n := c.world.Node(sender); n != nil {
		c.judge.Record(SourceRule, c.judgeSource(n, p))
	} else if p.IsIP() {
		c.isForwarded(nil, p) // record the source, so that a node that forwards the packet is not blamed for it
	}
}

// judgeSource checks the source address of the frame p, which node n sends. It also applies the rule for established
// connections.
func (c *Checker) judgeSource(n *sim.Node, p *packet.Packet) invariant.Verdict {
	switch {
	case p.EthType == packet.EthARP:
	case !p.IsIP() || (p.Src.IsLinkLocalUnicast() && p.Src.Is6()):
		return invariant.PassBecause("link-local")
	case c.isForwarded(n, p):
		return invariant.PassBecause("forwarded")
	}
	f := frame{cluster: c.cluster, node: n, Packet: p}
	c.noteTunnelled(f)
	if p.IsIP() && p.Inner == nil && p.Proto == packet.ProtoTCP {
		verdict, isStale := c.judgeEstablished(f)
		c.judge.Record(establishedRule, verdict)
		if isStale && !invariant.Unroutable(p.Src) {
			return invariant.NotJudged(egressChanged)
		}
	}
	has := func(a netip.Addr) bool { return history.IsPrimary(n, a) }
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
		return invariant.NotJudged(noExchange)
	}
	return sourceCheck.Decide(f, SourceFailure(n.Name(), why, p))
}

// sourceUse records which machine first used a source address during the current request and its reply. node is nil for
// an external host.
type sourceUse struct {
	node *sim.Node
	src  netip.Addr
}

// badPlainSource describes what is wrong with the source address of the packet p, which node n sends outside a tunnel.
// It returns "" if nothing is wrong. ok is false if the packet cannot be judged, because the connection to which it
// belongs is unknown.
func (c *Checker) badPlainSource(n *sim.Node, p *packet.Packet) (why string, ok bool) {
	isPodSource := c.cluster.PodNetwork(p.Src) != nil
	if !isPodSource && (n.Netns().HasAddress(p.Src) || c.holdsEgressIP(n, p.Src)) {
		return "", true
	}
	e, known := c.world.Exchange(p)
	noSNAT, switched := n.HasSetting(underlay.NoSNAT)
	noSNAT = noSNAT || (switched && !c.cluster.Settled(n))
	// The agent may not have received the deletion of the destination Pod's IPPool or Node yet.
	isPodDestination := func(v *reference.View) bool { return v.IsPooled(p.Dst) || v.NodeOf(p.Dst) != "" }
	switch {
	case known && p.Src == e.Dialled: // a reply from the address that the client dialled
	case c.rejectsPassingTunnel(n, p):
	case isPodSource && c.cluster.Options.Tunnelled():
		return "an address of a Pod network leaves the node outside the tunnel", true
	case isPodSource && e.Answered:
	case p.IsICMPError() && p.Inner.Dst == p.Src: // a Pod, or the node that serves an address, rejects a packet
	case !known:
		return "", false
	case isPodSource && isRejection(p):
	case isPodSource && c.cluster.PodNetwork(p.Dst) == nil && !c.cluster.IsTransport(p.Dst) &&
		!noSNAT && !c.cluster.Ever(n, isPodDestination):
		return "an address of a Pod network leaves the cluster", true
	case isPodSource && p.Src != e.Src && p.Src != n.Gateway(p.Src.Is6()):
		return "it is another Pod's address than the client's", true
	case !isPodSource && p.Src != e.Src:
		return "the node does not have the source address, and nobody dialled it", true
	}
	return "", true
}

// rejectsPassingTunnel reports whether p is an ICMP error from node n's gateway address, about a tunnel packet for an
// address that a Service has and the node has not. Such a packet has passed the switch, and so does the error.
func (c *Checker) rejectsPassingTunnel(n *sim.Node, p *packet.Packet) bool {
	if !p.IsICMPError() || p.Inner.Inner == nil || p.Src != n.Gateway(p.Src.Is6()) {
		return false
	}
	isServed := func(v *reference.View) bool { return v.Serves(p.Inner.Dst) }
	return !n.Netns().HasAddress(p.Inner.Dst) && c.cluster.Ever(n, isServed)
}

// holdsEgressIP reports whether node n answers for the address ip, and knows an Egress that uses it. When an Egress
// begins to share the address of a Service, the node may at first hold it only by a proxy neighbour entry.
func (c *Checker) holdsEgressIP(n *sim.Node, ip netip.Addr) bool {
	if !n.Netns().Holds(ip) {
		return false
	}
	for _, e := range c.cluster.View(n).Egresses { //determinism:ignore any match gives the same result
		if reference.Names(e, ip) {
			return true
		}
	}
	return false
}

// isForwarded reports whether node n only forwards the packet p, and so has not chosen its source address. This is so
// if another machine has already used that source during the same request and reply. For example, a client may still
// send to a node that has given up the destination address. isForwarded also records the first use of each source.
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

// badInnerSource describes what is wrong with the source address of the packet p, which node n sends inside a tunnel.
// It returns "" if nothing is wrong.
func (c *Checker) badInnerSource(n *sim.Node, p *packet.Packet) string {
	e, known := c.world.Exchange(p)
	if !known || e.Answered || isRejection(p) {
		return ""
	}
	if p.Src == e.Src || p.Src == e.Dialled || p.Src == n.Gateway(p.Src.Is6()) {
		return ""
	}
	if c.cluster.PodNetwork(p.Src) != nil {
		return "the source inside the tunnel is another Pod's address than the client's"
	}
	if n.Netns().HasAddress(p.Src) {
		return ""
	}
	if home := e.From.Node; home != nil && history.IsPrimary(n, e.Dialled) && history.IsPrimary(home, p.Src) {
		return "" // The client's own node has given it that address on the way to a node port.
	}
	return "the source inside the tunnel is neither the client's nor the node's"
}

// isRejection reports whether p is an ICMP error or a TCP reset.
func isRejection(p *packet.Packet) bool {
	return p.IsICMPError() || (p.Proto == packet.ProtoTCP && p.TCPFlags&packet.RST != 0)
}
