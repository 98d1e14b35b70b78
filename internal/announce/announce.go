// Package announce builds the packets by which simulated and real test nodes announce their addresses.
package announce

import (
	"net/netip"

	"towtank/sim/packet"
)

// allNodesMAC is the Ethernet address of the IPv6 multicast group of all nodes (RFC 2464, section 7).
var allNodesMAC = packet.MAC{0x33, 0x33, 0, 0, 0, 1}

// Packet returns a gratuitous ARP request, or a neighbour advertisement to all nodes.
func Packet(ip netip.Addr, mac packet.MAC) *packet.Packet {
	if ip.Is6() {
		return &packet.Packet{
			EthSrc: mac, EthDst: allNodesMAC, EthType: packet.EthIPv6,
			Src: ip, Dst: netip.IPv6LinkLocalAllNodes(), Proto: packet.ProtoICMPv6, TTL: 255,
			ICMPType: packet.ICMPv6NeighAdvert, NDTarget: ip, NDTLL: mac,
		}
	}
	return &packet.Packet{
		EthSrc: mac, EthDst: packet.Broadcast, EthType: packet.EthARP,
		ARPOp: 1, ARPSHA: mac, ARPSPA: ip, ARPTPA: ip,
	}
}
