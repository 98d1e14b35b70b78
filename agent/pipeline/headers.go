package pipeline

import (
	"encoding/binary"
	"net/netip"

	of "towtank/datapath/openflow"
)

// headers is what a report needs of a frame.
type headers struct {
	src, dst        netip.AddrPort
	proto           uint8
	sequence        uint32
	fragment, opens bool
}

// readHeaders reads an Ethernet frame. It returns false if that is not IP, is cut off, or is a later fragment.
func readHeaders(frame []byte) (h headers, ok bool) {
	const (
		ethernet                  = 14
		hopByHop, routing, option = 0, 43, 60 // extension headers of IPv6
		fragmentHeader            = 44
		syn, ack, rst             = 0x02, 0x10, 0x04
		echo, echo6               = 8, 128
	)
	be := binary.BigEndian
	if len(frame) < ethernet+20 {
		return h, false
	}
	var src, dst netip.Addr
	ip, size, offset := frame[ethernet:], 40, uint16(0)
	switch kind := be.Uint16(frame[12:]); {
	case kind == of.EthTypeIPv4:
		src, dst = netip.AddrFrom4([4]byte(ip[12:])), netip.AddrFrom4([4]byte(ip[16:]))
		h.proto, size = ip[9], int(ip[0]&15)*4
		h.fragment, offset = be.Uint16(ip[6:])&0x3fff != 0, be.Uint16(ip[6:])&0x1fff
	case kind == of.EthTypeIPv6 && len(ip) >= size:
		src, dst, h.proto = netip.AddrFrom16([16]byte(ip[8:])), netip.AddrFrom16([16]byte(ip[24:])), ip[6]
		for len(ip) >= size+8 && offset == 0 {
			if next := ip[size]; h.proto == fragmentHeader {
				h.fragment, offset = true, be.Uint16(ip[size+2:])>>3
				h.proto, size = next, size+8
			} else if h.proto == hopByHop || h.proto == routing || h.proto == option {
				h.proto, size = next, size+8+8*int(ip[size+1])
			} else {
				break
			}
		}
	default:
		return h, false
	}
	if offset != 0 || size > len(ip) {
		return h, false
	}
	var srcPort, dstPort uint16
	switch l4 := ip[size:]; h.proto {
	case of.ProtoTCP, of.ProtoUDP, of.ProtoSCTP:
		if len(l4) < 4 || h.proto == of.ProtoTCP && len(l4) < 14 {
			return h, false
		}
		srcPort, dstPort, h.opens = be.Uint16(l4), be.Uint16(l4[2:]), true
		if h.proto == of.ProtoTCP {
			h.sequence, h.opens = be.Uint32(l4[4:]), l4[13]&(syn|ack|rst) == syn
		}
	case of.ProtoICMP, of.ProtoICMPv6:
		if h.opens = len(l4) >= 6 && (l4[0] == echo && src.Is4() || l4[0] == echo6 && src.Is6()); h.opens {
			srcPort = be.Uint16(l4[4:])
		}
	default:
		h.opens = true
	}
	h.src, h.dst = netip.AddrPortFrom(src, srcPort), netip.AddrPortFrom(dst, dstPort)
	return h, true
}
