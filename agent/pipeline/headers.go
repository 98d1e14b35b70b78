package pipeline

import (
	"encoding/binary"
	"net/netip"

	"towtank/agent/policies/dns"
	of "towtank/datapath/openflow"
)

// headers holds the header fields of a frame that a Report needs.
type headers struct {
	src, dst netip.AddrPort // the source port of an ICMP echo request is its identifier
	proto    uint8
	sequence uint32 // the TCP sequence number
	fragment bool
	opens    bool // the packet can open a connection
}

// ReadIP parses the IP packet in an Ethernet frame. If the frame is truncated, so is the packet's data. ReadIP returns
// false if the frame is not IP, or ends before the end of the IPv4 header or of the fixed IPv6 header. A truncated
// extension header may cause false too.
func ReadIP(frame []byte) (p dns.Packet, ok bool) {
	const (
		ethernet                  = 14
		hopByHop, routing, option = 0, 43, 60 // extension headers of IPv6
		fragmentHeader            = 44
	)
	be := binary.BigEndian
	if len(frame) < ethernet+20 {
		return p, false
	}
	ip := frame[ethernet:]
	size := 40
	length := 0
	switch kind := be.Uint16(frame[12:]); {
	case kind == of.EthTypeIPv4:
		p.From, p.To = netip.AddrFrom4([4]byte(ip[12:])), netip.AddrFrom4([4]byte(ip[16:]))
		p.Proto = ip[9]
		size = int(ip[0]&15) * 4
		length = int(be.Uint16(ip[2:]))
		p.ID = uint32(be.Uint16(ip[4:]))
		p.More = ip[6]&0x20 != 0
		p.Offset = 8 * int(be.Uint16(ip[6:])&0x1fff)
	case kind == of.EthTypeIPv6 && len(ip) >= size:
		p.From, p.To = netip.AddrFrom16([16]byte(ip[8:])), netip.AddrFrom16([16]byte(ip[24:]))
		p.Proto = ip[6]
		length = size + int(be.Uint16(ip[4:]))
		for len(ip) >= size+8 && p.Offset == 0 {
			if next := ip[size]; p.Proto == fragmentHeader {
				p.ID = be.Uint32(ip[size+4:])
				p.More = ip[size+3]&1 != 0
				p.Offset = int(be.Uint16(ip[size+2:]) &^ 7)
				p.Proto = next
				size = size + 8
			} else if p.Proto == hopByHop || p.Proto == routing || p.Proto == option {
				p.Proto = next
				size = size + 8 + 8*int(ip[size+1])
			} else {
				break
			}
		}
	default:
		return p, false
	}
	if size > min(length, len(ip)) {
		return p, false
	}
	p.Data = ip[size:min(length, len(ip))] // a short frame is padded
	return p, true
}

// readHeaders parses the IP and transport headers of an Ethernet frame. It returns false if ReadIP does, if the frame
// is a fragment other than the first, or if it ends before the ports or the TCP flags.
func readHeaders(frame []byte) (h headers, ok bool) {
	const (
		syn, ack, rst = 0x02, 0x10, 0x04
		echo, echo6   = 8, 128
	)
	be := binary.BigEndian
	p, ok := ReadIP(frame)
	h.proto = p.Proto
	h.fragment = p.More || p.Offset != 0
	if !ok || p.Offset != 0 {
		return h, false
	}
	var srcPort, dstPort uint16
	switch l4 := p.Data; h.proto {
	case of.ProtoTCP, of.ProtoUDP, of.ProtoSCTP:
		if len(l4) < 4 || (h.proto == of.ProtoTCP && len(l4) < 14) {
			return h, false
		}
		srcPort, dstPort = be.Uint16(l4), be.Uint16(l4[2:])
		h.opens = true
		if h.proto == of.ProtoTCP {
			h.sequence = be.Uint32(l4[4:])
			h.opens = l4[13]&(syn|ack|rst) == syn
		}
	case of.ProtoICMP, of.ProtoICMPv6:
		if len(l4) >= 6 {
			h.opens = (l4[0] == echo && p.From.Is4()) || (l4[0] == echo6 && p.From.Is6())
		}
		if h.opens {
			srcPort = be.Uint16(l4[4:])
		}
	default:
		h.opens = true
	}
	h.src, h.dst = netip.AddrPortFrom(p.From, srcPort), netip.AddrPortFrom(p.To, dstPort)
	return h, true
}
