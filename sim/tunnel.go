package sim

import (
	"cmp"
	"fmt"
	"net/netip"

	"towtank/datapath/modes"
	"towtank/sim/cached"
	"towtank/sim/ovs"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// UDP ports of tunnels.
const (
	portGeneve = 6081
	portVXLAN  = 4789
)

// tunnels sends and receives the tunnel packets of a node's switch. With the kernel datapath, the host sends tunnel
// packets like any others. The userspace datapath has its own neighbour table instead. If the next hop is not in that
// table, the switch drops the packet and resolves the next hop.
type tunnels struct {
	n          *Node
	neighbours tunnelNeighbours
}

func newTunnels(n *Node) *tunnels {
	return &tunnels{n: n, neighbours: tunnelNeighbours{now: n.world.queue.Now}}
}

func (t *tunnels) port() uint16 {
	if t.n.world.opts.TunnelType == modes.TunnelVXLAN {
		return portVXLAN
	}
	return portGeneve
}

// hop returns the next hop towards the tunnel peer. That is the gateway of a route in the main table for just that
// address, or the router of a network that contains the peer, or else the peer itself.
func (t *tunnels) hop(peer netip.Addr) netip.Addr {
	if gateway := t.n.ns.HostRouteGateway(peer, Uplink); gateway.IsValid() {
		return gateway
	}
	for _, nw := range t.n.world.nets { //determinism:ignore networks do not overlap
		if nw.cidr.Contains(peer) {
			return nw.router
		}
	}
	return peer
}

// resolve makes the kernel confirm the MAC address of the next hop towards peer, and stores it in the switch's
// neighbour table, as the real agent does. It reports whether the next hop replied.
func (t *tunnels) resolve(peer netip.Addr) bool {
	n, hop := t.n, t.hop(peer)
	n.world.resolving = hop
	mac, found := n.ns.Confirm(Uplink, hop)
	n.world.resolving = netip.Addr{}
	if found {
		t.neighbours.set(hop, mac)
	}
	return found
}

// tunnelPeer returns the name of the only node that should receive an ARP request or neighbour solicitation for the
// given address. It returns "" if the request should be flooded as usual.
//
// It names a node only in a large cluster, and only for the address w.resolving: the tunnel neighbour that a node is
// resolving, or last tried to send to. Every node resolves every other node, so flooding all those requests would be
// slow.
func (w *World) tunnelPeer(asked netip.Addr) string {
	if asked != w.resolving || !w.isLarge() {
		return ""
	}
	for _, n := range w.nodeOrder {
		if n.transport(asked.Is6()) == asked {
			return n.name
		}
	}
	return ""
}

// send encapsulates frame p, which leaves the switch by the tunnel port, and sends it to the tunnel peer dst. src is
// the outer source address, or invalid for the default. id is the tunnel ID.
func (t *tunnels) send(port *ovs.PortState, p *packet.Packet, dst, src netip.Addr, id uint64) {
	n := t.n
	if !dst.IsValid() || dst.IsUnspecified() {
		return // flooded to a port without a fixed end: it goes nowhere
	}
	if f := n.world.traffic.flightOf(p); f != nil && f.journey.FirstTunnel == "" {
		f.journey.FirstTunnel = n.name
	}
	if t.unavailable() || (n.world.isManagement(dst) && !n.world.usesKernelDatapath()) {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel",
			Text: "no bridge of Open vSwitch leads to " + dst.String(), Drop: true})
		return
	}
	n.leftSwitch(p)
	if n.world.usesKernelDatapath() {
		t.sendByKernel(port, p, dst, src, id)
		return
	}
	if dst.Is4() && n.nodeConfig != nil && n.nodeConfig.TransportV4.IsSingleIP() {
		// ovs-vswitchd ignores a route unless its device has an address in the subnet of the next hop.
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Drop: true,
			Text: "the userspace datapath cannot send to " + dst.String() + " from a /32 address"})
		return
	}
	hop := t.hop(dst)
	mac, known := t.neighbours.lookup(hop)
	if !known {
		lost := packet.NoTunnelNeighbour{Addr: hop}
		n.world.trace(packet.StepOf(n.name, "tunnel", lost, true))
		n.world.traffic.recordLoss(p, lost)
		n.world.resolving = hop
		n.ns.Solicit(Uplink, hop)
		return
	}
	if n.world.tracer != nil {
		n.world.trace(packet.StepOf(n.name, "tunnel neigh", cached.Neighbour{Addr: hop, MAC: mac}, false))
	}
	if gateway := n.Gateway(dst.Is6()); !src.IsValid() && n.ns.SourceTo(dst) != gateway {
		src = n.transport(dst.Is6()) // else the route leads into the bridge, and the host picks its gateway's address
	}
	// The userspace datapath sends no ICMP error for a packet that exceeds the MTU.
	outer := t.encapsulate(p, dst, src, id)
	t.transmit(outer, func(p *packet.Packet) error { return n.ns.SendUnfilteredTo(Uplink, mac, p) })
}

// encapsulate returns the tunnel packet that carries frame p. It sets DF, as Open vSwitch does (df_default).
func (t *tunnels) encapsulate(p *packet.Packet, dst, src netip.Addr, id uint64) *packet.Packet {
	outer := &packet.Packet{DF: true, Proto: packet.ProtoUDP, SrcPort: 49152 + uint16(id&0x3fff), DstPort: t.port(),
		TTL: 64, Inner: p, TunnelID: id, Trace: p.Trace, Mark: p.Mark}
	outer.SetIPs(src, dst)
	p.Mark = 0
	return outer
}

func (t *tunnels) transmit(outer *packet.Packet, send func(*packet.Packet) error) {
	n, to := t.n, packet.Tunnelled(outer.Dst.String())
	n.world.trace(packet.StepOf(n.name, "tunnel", to, false))
	if err := send(outer); err != nil {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: fmt.Sprintf("%s: %v", to, err), Drop: true})
	}
}

// sendByKernel implements tunnels.send for the kernel datapath. The host routes the tunnel packet by the frame's mark,
// and chooses a source address if src is invalid.
//
// If the frame is too big, may not be fragmented and is not itself an ICMP error, its sender gets an ICMP error
// instead. As in Linux (skb_tunnel_check_pmtu), the error appears to come through the tunnel from the frame's
// destination.
func (t *tunnels) sendByKernel(port *ovs.PortState, p *packet.Packet, dst, src netip.Addr, id uint64) {
	n := t.n
	outer := t.encapsulate(p, dst, src, id)
	link := Uplink
	if n.world.isManagement(dst) {
		link = underlay.ManagementLink
	}
	over := outer.Length() - n.ns.Link(link).MTU()
	mayFragment := p.EthType != packet.EthIPv6 && !p.DF
	if over <= 0 || p.IsICMPError() || mayFragment {
		n.world.resolving = dst
		t.transmit(outer, n.ns.Send)
		return
	}
	e := &packet.Packet{
		EthSrc: p.EthDst, EthDst: p.EthSrc, TTL: 64, Inner: p, PathMTU: p.Length() - over, Trace: p.Trace,
		Proto: packet.ProtoICMP, ICMPType: packet.ICMPUnreachable, ICMPCode: packet.CodeFragmentationNeeded,
	}
	e.SetIPs(p.Dst, p.Src)
	if p.EthType == packet.EthIPv6 {
		e.Proto = packet.ProtoICMPv6
		e.ICMPType = packet.ICMPv6PacketTooBig
		e.ICMPCode = 0
	}
	e.Mark = outer.Mark // Linux turns the packet itself into the error
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Drop: true,
		Text: fmt.Sprintf("to %s: packet of %d bytes, %d fit", dst, p.Length(), e.PathMTU)})
	n.world.packets.Add(func() { n.sw.ReceiveTunnel(port.OFPort, e, dst, n.transport(dst.Is6()), id) })
}

// unavailable reports whether the node cannot send tunnel packets. The userspace datapath can send them only through an
// OVS bridge, and with Options.PlainUplinks the uplink is in none. Nor is the management card.
func (t *tunnels) unavailable() bool {
	onManagement := t.n.nodeConfig != nil && t.n.nodeConfig.Uplink == underlay.ManagementLink
	return (t.n.world.opts.PlainUplinks || onManagement) && !t.n.world.usesKernelDatapath()
}

// endsInBridge reports whether the switch takes packet p from the uplink before the host's IP stack sees it. The
// userspace datapath does so with every UDP packet for the tunnel port at one of the node's addresses. With the kernel
// datapath, the host always comes first.
func (t *tunnels) endsInBridge(p *packet.Packet) bool {
	if t.n.world.usesKernelDatapath() {
		return false
	}
	return p.Proto == packet.ProtoUDP && p.DstPort == t.port() && t.n.ns.HasAddress(p.Dst)
}

// snoop lets the neighbour table of a userspace switch learn from a frame that arrives on the uplink.
func (t *tunnels) snoop(p *packet.Packet) {
	if t.n.world.usesKernelDatapath() || p.VLAN != 0 {
		return
	}
	if !p.EthDst.IsMulticast() && p.EthDst != t.n.ns.Link(Uplink).MAC() {
		return
	}
	switch {
	case p.EthType == packet.EthARP && (p.ARPOp == 2 || p.ARPSPA == p.ARPTPA):
		t.neighbours.snoop(uplinkFlow{p.EthSrc, p.ARPSPA, p.ARPTPA}, p.ARPSPA, p.ARPSHA)
	case p.Proto == packet.ProtoICMPv6 && p.ICMPType == packet.ICMPv6NeighAdvert && p.NDTLL != packet.MAC{}:
		t.neighbours.snoop(uplinkFlow{p.EthSrc, p.NDTarget, p.Dst}, p.NDTarget, p.NDTLL)
	case p.Inner != nil && t.endsInBridge(p):
		t.neighbours.snoop(uplinkFlow{from: p.EthSrc, dst: p.Dst}, p.Src, p.EthSrc)
	}
}

// interceptFrame is the uplink's host.Link.Take hook, unless the traffic mode is noEncap. It lets a userspace switch
// learn tunnel neighbours from the frame. It returns true if the frame must be dropped, because it is for such a
// switch's tunnel UDP port but is not a tunnel packet.
func (t *tunnels) interceptFrame(p *packet.Packet) bool {
	n := t.n
	t.snoop(p)
	if p.Inner != nil || !t.endsInBridge(p) {
		return false
	}
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: "no packet of a tunnel: " + p.String(),
		Drop: true})
	return true
}

// receive decapsulates a tunnel packet that has arrived on the node, and passes the inner frame to the switch. It
// normally returns nil. If the packet was decrypted and the switch has no tunnel port, it returns an ICMP error for the
// sender.
func (t *tunnels) receive(in *packet.Packet) *packet.Packet {
	n := t.n
	if in.Inner == nil {
		return nil
	}
	if !n.ovsUp && !n.world.usesKernelDatapath() {
		n.world.trace(packet.StepOf(n.name, "tunnel", packet.SwitchDown{}, true))
		return nil
	}
	st := cmp.Or(n.sw.PortByName("tun0"), n.sw.PortByName(antreaTunnel))
	if st == nil || st.OFPort == 0 {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: "no tunnel port", Drop: true})
		return portUnreachableReply(in)
	}
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel",
		Text: "from " + in.Src.String() + " to " + in.Dst.String()})
	inner := in.Inner
	inner.Mark = in.Mark // only the kernel's datapath sees it
	inner.Unauthenticated = n.world.usesKernelDatapath() && !in.Decrypted
	n.world.packets.Add(func() { n.sw.ReceiveTunnel(st.OFPort, inner, in.Src, in.Dst, in.TunnelID) })
	return nil
}
