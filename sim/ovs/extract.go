package ovs

import (
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// extract fills the header fields in k from packet p. It does not change the metadata in k, such as registers.
func (k *key) extract(p *packet.Packet) {
	k[wEthDst] = macBits(p.EthDst)<<16 | uint64(p.EthType)
	tci := p.VLAN
	if tci != 0 {
		tci = tci&0xfff | 0x1000 | uint16(p.VLANPriority)<<13
	}
	k[wEthSrc] = macBits(p.EthSrc)<<16 | uint64(tci)
	switch p.EthType {
	case packet.EthARP:
		k[wIPv4] = ipv4Bits(p.ARPSPA)<<32 | ipv4Bits(p.ARPTPA)
		k[wL4] = k[wL4]&^0xffff | uint64(p.ARPOp)
		k[wARPSHA], k[wARPTHA] = macBits(p.ARPSHA), macBits(p.ARPTHA)
		return
	case packet.EthIPv4:
		k[wIPv4] = ipv4Bits(p.Src)<<32 | ipv4Bits(p.Dst)
	case packet.EthIPv6:
		k.setVal(openflow.IPv6Src, openflow.AddrValue(p.Src))
		k.setVal(openflow.IPv6Dst, openflow.AddrValue(p.Dst))
	default:
		return
	}
	var frag uint64
	switch {
	case p.Frag == 1, p.Fragmented():
		frag = openflow.FragAny
	case p.Frag != 0:
		frag = openflow.FragAny | openflow.FragLater
	}
	k[wIP] = k[wIP]&(0xffff<<48) | uint64(p.Proto)<<40 | uint64(p.TOS)<<32 | uint64(p.TTL)<<24 | frag<<16
	var src, dst uint16
	switch p.Proto {
	case packet.ProtoTCP:
		src = p.SrcPort
		dst = p.DstPort
		k[wIP] |= uint64(p.TCPFlags)
	case packet.ProtoUDP, packet.ProtoSCTP:
		src = p.SrcPort
		dst = p.DstPort
	case packet.ProtoICMP, packet.ProtoICMPv6:
		src = uint16(p.ICMPType)
		dst = uint16(p.ICMPCode)
	}
	if frag&openflow.FragLater != 0 {
		k[wIP] &^= 0xffff
		src = 0
		dst = 0
	}
	k[wL4] = k[wL4]&0xffff0000 | uint64(src)<<48 | uint64(dst)<<32
	if isNeighborDiscovery(p) {
		k.setVal(openflow.NDTarget, openflow.AddrValue(p.NDTarget))
		k[wARPSHA], k[wARPTHA] = macBits(p.NDSLL), macBits(p.NDTLL)
	}
}

// writeTo copies the header fields in k into packet p. It is the inverse of extract.
func (k *key) writeTo(p *packet.Packet) {
	p.EthDst = toMAC(k[wEthDst] >> 16)
	p.EthSrc = toMAC(k[wEthSrc] >> 16)
	p.EthType = k.ethType()
	p.VLAN = 0
	p.VLANPriority = 0
	if tci := uint16(k[wEthSrc]); tci&0x1000 != 0 {
		p.VLAN = tci & 0x1fff
		p.VLANPriority = uint8(tci >> 13)
	}
	switch p.EthType {
	case packet.EthARP:
		p.ARPSPA, p.ARPTPA = addr4(uint32(k[wIPv4]>>32)), addr4(uint32(k[wIPv4]))
		p.ARPOp = uint16(k[wL4])
		p.ARPSHA, p.ARPTHA = toMAC(k[wARPSHA]), toMAC(k[wARPTHA])
		return
	case packet.EthIPv4:
		p.Src, p.Dst = addr4(uint32(k[wIPv4]>>32)), addr4(uint32(k[wIPv4]))
	case packet.EthIPv6:
		p.Src, p.Dst = k.val(openflow.IPv6Src).Addr6(), k.val(openflow.IPv6Dst).Addr6()
	default:
		return
	}
	p.TOS = uint8(k[wIP] >> 32)
	p.TTL = uint8(k[wIP] >> 24)
	src := uint16(k[wL4] >> 48)
	dst := uint16(k[wL4] >> 32)
	switch p.Proto {
	case packet.ProtoICMP, packet.ProtoICMPv6:
		p.ICMPType = uint8(src)
		p.ICMPCode = uint8(dst)
	case packet.ProtoTCP, packet.ProtoUDP, packet.ProtoSCTP:
		p.SrcPort = src
		p.DstPort = dst
	}
	if isNeighborDiscovery(p) {
		p.NDTarget = k.val(openflow.NDTarget).Addr6()
		p.NDSLL, p.NDTLL = toMAC(k[wARPSHA]), toMAC(k[wARPTHA])
	}
}

// isNeighborDiscovery reports whether p is an IPv6 neighbour solicitation or advertisement.
func isNeighborDiscovery(p *packet.Packet) bool {
	if p.EthType != packet.EthIPv6 || p.Proto != packet.ProtoICMPv6 {
		return false
	}
	return p.ICMPType == packet.ICMPv6NeighSolicit || p.ICMPType == packet.ICMPv6NeighAdvert
}

func (k *key) isFragment() bool { return k[wIP]>>16&openflow.FragAny != 0 }

func (k *key) isIP() bool {
	return k.ethType() == packet.EthIPv4 || k.ethType() == packet.EthIPv6
}

// addrs returns the source and destination IP addresses.
func (k *key) addrs() (src, dst netip.Addr) {
	if k.ethType() == packet.EthIPv6 {
		return k.val(openflow.IPv6Src).Addr6(), k.val(openflow.IPv6Dst).Addr6()
	}
	return addr4(uint32(k[wIPv4] >> 32)), addr4(uint32(k[wIPv4]))
}

func (k *key) setAddrs(src, dst netip.Addr) {
	if k.ethType() == packet.EthIPv6 {
		k.setVal(openflow.IPv6Src, openflow.AddrValue(src))
		k.setVal(openflow.IPv6Dst, openflow.AddrValue(dst))
		return
	}
	k[wIPv4] = ipv4Bits(src)<<32 | ipv4Bits(dst)
}

func macBits(m packet.MAC) uint64 { return openflow.MACValue(openflow.MAC(m)).Lo }

func toMAC(n uint64) packet.MAC { return packet.MAC(openflow.Num(n).MAC()) }

func ipv4Bits(a netip.Addr) uint64 { return openflow.AddrValue(a.Unmap()).Lo & 0xffffffff }

func addr4(n uint32) netip.Addr { return openflow.Num(uint64(n)).Addr4() }
