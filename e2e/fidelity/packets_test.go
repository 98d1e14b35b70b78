package fidelity

import (
	"net/netip"

	"towtank/sim/packet"
)

var (
	addrs4 = []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"),
		netip.MustParseAddr("10.0.0.3"), netip.MustParseAddr("10.0.0.9")}
	addrs6 = []netip.Addr{netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2"),
		netip.MustParseAddr("fd00::3"), netip.MustParseAddr("fd00::9")}
)

// These are the remote and local addresses of the tunnel through which packets arrive.
var tunnelPeer, tunnelLocal = netip.MustParseAddr("172.18.0.12"), netip.MustParseAddr("172.18.0.11")

// sequence is the sequence number of every TCP packet.
const sequence = 1000

// packet returns an input port and a random packet for it. Often the packet is a reply to a recent packet in out.
func (g generator) packet(out []outputPacket) (uint32, *packet.Packet) {
	if len(out) > 0 && g.chance(40) {
		o := out[len(out)-1-g.IntN(min(len(out), 4))]
		if p := replyTo(o.p); p != nil {
			return o.port, p
		}
	}
	p := &packet.Packet{EthSrc: packet.MAC{2, 0, 0, 0, 0, byte(1 + g.IntN(2))},
		EthDst: packet.MAC{2, 0, 0, 0, 0, byte(1 + g.IntN(3))}, TTL: 64}
	if g.chance(5) {
		p.TTL = uint8(g.IntN(3))
	}
	if g.chance(10) {
		p.VLAN = 0x1005
	}
	if g.chance(10) {
		p.TOS = 32
	}
	port := uint32(1 + g.IntN(ports))
	if g.chance(10) {
		port = tunnelPort
	}
	if g.chance(6) {
		p.EthType = packet.EthARP
		p.ARPOp = uint16(1 + g.IntN(2))
		p.ARPSHA = p.EthSrc
		p.ARPSPA = addrs4[g.IntN(2)]
		p.ARPTPA = addrs4[g.IntN(3)]
		p.TTL = 0
		p.TOS = 0
		return port, p
	}
	pool := addrs4
	icmp := packet.ProtoICMP
	echo := packet.ICMPEchoRequest
	if g.chance(30) {
		pool = addrs6
		icmp = packet.ProtoICMPv6
		echo = packet.ICMPv6EchoRequest
	}
	src := g.IntN(len(pool))
	p.SetIPs(pool[src], pool[(src+1+g.IntN(len(pool)-1))%len(pool)])
	switch g.IntN(5) {
	case 0, 1:
		p.Proto = packet.ProtoTCP
		p.TCPFlags = packet.SYN
		p.Seq = sequence
		if g.closes && g.chance(15) {
			p.TCPFlags = []uint8{packet.ACK, packet.RST, packet.FIN | packet.ACK}[g.IntN(3)]
		}
	case 2, 3:
		p.Proto = packet.ProtoUDP
	case 4:
		p.Proto = icmp
		p.ICMPType = echo
		p.ICMPID = uint16(1 + g.IntN(2))
	}
	if p.Proto != icmp {
		p.SrcPort, p.DstPort = uint16(1000+g.IntN(2)), uint16(80+g.IntN(2))
	}
	// Fragment only IPv4 packets other than TCP, so that flows treat all fragments of a packet alike. In OpenFlow,
	// later IPv6 fragments have the protocol "fragment" and do not match udp6. In TCP, only the first fragment has
	// flags.
	if p.Proto != packet.ProtoTCP && p.EthType == packet.EthIPv4 && g.chance(25) {
		p.Size = 2000
		p.MaxFragment = 1400
	}
	return port, p
}

// replyTo returns a reply that the receiver of p could send, or nil if p has no reply.
func replyTo(p *packet.Packet) *packet.Packet {
	a := &packet.Packet{EthSrc: p.EthDst, EthDst: p.EthSrc, TTL: 64, Proto: p.Proto, VLAN: p.VLAN}
	if !p.IsIP() || p.IsICMPError() {
		return nil
	}
	a.SetIPs(p.Dst, p.Src)
	switch p.Proto {
	case packet.ProtoUDP:
		a.SrcPort, a.DstPort = p.DstPort, p.SrcPort
	case packet.ProtoTCP:
		// The model ignores sequence numbers, so use constant ones that are always within the TCP window.
		a.SrcPort, a.DstPort = p.DstPort, p.SrcPort
		a.Seq = sequence
		a.Ack = sequence + 1
		a.TCPFlags = packet.ACK
		if p.TCPFlags&(packet.SYN|packet.ACK) == packet.SYN {
			a.TCPFlags |= packet.SYN
		}
	default:
		switch p.ICMPType {
		case packet.ICMPEchoRequest:
			a.ICMPType = packet.ICMPEchoReply
		case packet.ICMPv6EchoRequest:
			a.ICMPType = packet.ICMPv6EchoReply
		default:
			return nil
		}
		a.ICMPID = p.ICMPID
	}
	return a
}
