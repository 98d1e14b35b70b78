package sim

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"towtank/sim/ovs"
	"towtank/sim/packet"
)

// UDP ports of tunnels.
const (
	portGeneve = 6081
	portVXLAN  = 4789
)

// tunnelIdle is how long OVS keeps a tunnel neighbour that is not used (tnl-neigh-cache.c: 15 minutes).
const tunnelIdle = 15 * time.Minute

// tunnels sends and receives the tunnel packets of a node's switch. In userspace it has a neighbour cache of its
// own: a packet to a neighbour that is not in the cache is lost, and the neighbour asked for. The kernel's tunnel
// packets are the host's like any other.
type tunnels struct {
	n    *Node
	used map[netip.Addr]time.Time // known neighbours, and when they were used last
	peek map[netip.Addr]tunnelUse // while set: what was used before
}

// tunnelUse is when a neighbour was used, if it was known.
type tunnelUse struct {
	at    time.Time
	known bool
}

func newTunnels(n *Node) *tunnels { return &tunnels{n: n, used: map[netip.Addr]time.Time{}} }

func (t *tunnels) port() uint16 {
	if t.n.world.opts.Tunnel == "vxlan" {
		return portVXLAN
	}
	return portGeneve
}

// hop returns the neighbour by which a peer is reached: itself, or the router of its network.
func (t *tunnels) hop(peer netip.Addr) netip.Addr {
	for _, nw := range t.n.world.nets { //determinism:ignore networks do not overlap
		if nw.cidr.Contains(peer) {
			return nw.router
		}
	}
	return peer
}

// resolve asks the network for a neighbour.
func (t *tunnels) resolve(peer netip.Addr) bool {
	n := t.n
	hop := t.hop(peer)
	if _, ok := n.ns.Neighbour(Uplink, hop); !ok {
		n.world.resolving = hop
		n.world.resolve(n.ns, hop)
		n.world.resolving = netip.Addr{}
	}
	if _, ok := n.ns.Neighbour(Uplink, hop); !ok {
		return false
	}
	t.use(peer)
	return true
}

// tunnelPeer returns the only node that gets an ARP request or neighbour solicitation; "" if all machines do. Each
// node asks for each other one, so in a large cluster these requests are not flooded.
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

// send takes a frame that leaves by the tunnel port.
func (t *tunnels) send(port *ovs.PortState, p *packet.Packet, dst, src netip.Addr, id uint64) {
	n := t.n
	if !dst.IsValid() || dst.IsUnspecified() {
		return // flooded to a port without a fixed end: it goes nowhere
	}
	if t.nowhere() {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel",
			Text: "no bridge of Open vSwitch leads to " + dst.String(), Drop: true})
		return
	}
	n.leftSwitch(p)
	if n.world.kernel() {
		t.sendByKernel(port, p, dst, src, id)
		return
	}
	now := n.world.queue.Now()
	last, known := t.used[dst]
	// The kernel's table does not matter: it gives an entry up that the switch goes on with.
	if !known || now.Sub(last) > tunnelIdle {
		t.resolve(dst)
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel",
			Text: "no tunnel neighbour for " + dst.String() +
				": the packet is lost, the neighbour is asked for", Drop: true})
		return
	}
	t.use(dst)
	if gateway := n.Gateway(dst.Is6()); !src.IsValid() && n.ns.SourceTo(dst) != gateway {
		src = n.transport(dst.Is6()) // else the route leads into the bridge, and the host picks its gateway's address
	}
	t.transmit(t.around(p, dst, src, id)) // in userspace nobody tells the sender of a packet that does not fit
}

// around returns the tunnel packet that carries a frame. Open vSwitch sets DF (df_default).
func (t *tunnels) around(p *packet.Packet, dst, src netip.Addr, id uint64) *packet.Packet {
	outer := &packet.Packet{DF: true, Proto: packet.ProtoUDP, SrcPort: 49152 + uint16(id&0x3fff), DstPort: t.port(),
		TTL: 64, Inner: p, TunnelID: id, Trace: p.Trace, Mark: p.Mark}
	outer.SetIPs(src, dst)
	p.Mark = 0
	return outer
}

func (t *tunnels) transmit(outer *packet.Packet) {
	n, to := t.n, packet.Tunnelled(outer.Dst.String())
	n.world.trace(packet.StepOf(n.name, "tunnel", to, false))
	send := n.ns.SendUnfiltered
	if n.world.kernel() {
		send = n.ns.Send
	}
	if err := send(outer); err != nil {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: fmt.Sprintf("%s: %v", to, err), Drop: true})
	}
}

// sendByKernel is send on the kernel's datapath. The host's rules and routes decide, by the mark of the frame, and
// choose the source address. The sender of what does not fit and may not be fragmented gets an ICMP error, out of the
// tunnel and in the name of its destination (skb_tunnel_check_pmtu).
func (t *tunnels) sendByKernel(port *ovs.PortState, p *packet.Packet, dst, src netip.Addr, id uint64) {
	n := t.n
	outer := t.around(p, dst, src, id)
	over := outer.Length() - n.ns.Link(Uplink).MTU()
	if over <= 0 || p.IsICMPError() || p.EthType != packet.EthIPv6 && !p.DF {
		n.world.resolving = dst
		t.transmit(outer)
		return
	}
	e := &packet.Packet{
		EthSrc: p.EthDst, EthDst: p.EthSrc, TTL: 64, Inner: p, PathMTU: p.Length() - over, Trace: p.Trace,
		Proto: packet.ProtoICMP, ICMPType: packet.ICMPUnreachable, ICMPCode: packet.CodeFragmentationNeeded,
	}
	if e.SetIPs(p.Dst, p.Src); p.EthType == packet.EthIPv6 {
		e.Proto, e.ICMPType, e.ICMPCode = packet.ProtoICMPv6, packet.ICMPv6PacketTooBig, 0
	}
	e.Mark = outer.Mark // Linux turns the packet itself into the error
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Drop: true,
		Text: fmt.Sprintf("to %s: packet of %d bytes, %d fit", dst, p.Length(), e.PathMTU)})
	n.world.packets.Add(func() { n.sw.ReceiveTunnel(port.OFPort, e, dst, n.transport(dst.Is6()), id) })
}

// nowhere reports whether tunnels lead nowhere: the userspace datapath sends by its own bridges only.
func (t *tunnels) nowhere() bool { return t.n.world.opts.PlainUplinks && !t.n.world.kernel() }

// endsInBridge reports whether the switch gets a packet from the uplink before the host sees it. The userspace datapath
// ends tunnels in the bridge on the uplink, by address and port alone. With the kernel's datapath the host comes first.
func (t *tunnels) endsInBridge(p *packet.Packet) bool {
	return !t.n.world.kernel() && p.Proto == packet.ProtoUDP && p.DstPort == t.port() && t.n.ns.HasAddress(p.Dst)
}

// take drops what comes to the tunnel port and is no tunnel packet.
func (t *tunnels) take(p *packet.Packet) bool {
	n := t.n
	if p.Inner != nil || !t.endsInBridge(p) {
		return false
	}
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: "no packet of a tunnel: " + p.String(),
		Drop: true})
	return true
}

// receive takes a tunnel packet that arrived on the node.
func (t *tunnels) receive(in *packet.Packet) *packet.Packet {
	n := t.n
	if in.Inner == nil {
		return nil
	}
	if !n.ovsUp && !n.world.kernel() {
		n.world.trace(packet.StepOf(n.name, "tunnel", packet.SwitchDown{}, true))
		return nil
	}
	st := cmp.Or(n.sw.PortByName("tun0"), n.sw.PortByName(antreaTunnel))
	if st == nil || st.OFPort == 0 {
		n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel", Text: "no tunnel port", Drop: true})
		return closedPort(in)
	}
	n.world.trace(packet.TraceStep{Node: n.name, Where: "tunnel",
		Text: "from " + in.Src.String() + " to " + in.Dst.String()})
	inner := in.Inner
	inner.Mark = in.Mark // only the kernel's datapath sees it
	inner.Unauthenticated = n.world.kernel() && !in.Decrypted
	n.world.packets.Add(func() { n.sw.ReceiveTunnel(st.OFPort, inner, in.Src, in.Dst, in.TunnelID) })
	return nil
}

// use notes that a neighbour was used.
func (t *tunnels) use(peer netip.Addr) {
	if t.peek != nil {
		if _, noted := t.peek[peer]; !noted {
			at, known := t.used[peer]
			t.peek[peer] = tunnelUse{at, known}
		}
	}
	t.used[peer] = t.n.world.queue.Now()
}

// endPeek puts back what was noted.
func (t *tunnels) endPeek() {
	for peer, u := range t.peek {
		if u.known {
			t.used[peer] = u.at
		} else {
			delete(t.used, peer)
		}
	}
	t.peek = nil
}

// forget loses the cache, as a restart of vswitchd does.
func (t *tunnels) forget() { clear(t.used) }
