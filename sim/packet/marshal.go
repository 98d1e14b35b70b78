package packet

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net/netip"

	"towtank/lib/checksum"
)

var be = binary.BigEndian

const (
	ethHeader       = 14
	vlanHeader      = 4
	arpLength       = 28
	ip4Header       = 20
	ip6Header       = 40
	fragHeader      = 8
	laterFragOffset = 185 // offset of a fragment that is not the first, in units of 8 bytes: 1480 bytes
	moreFrags       = 0x2000
	dontFrag        = 0x4000

	protoIPv6Fragment = 44 // the IPv6 Next Header value of a fragment header
)

// The values of Packet.Frag for fragments.
const (
	fragFirst = 1
	fragLater = 3
)

// Marshal returns the frame in wire format, with correct lengths and checksums. It does not encode Payload, Mark or
// Trace, which the receiver must obtain separately. If Size is set, the IP packet is padded with zeros to that size.
// Inner is encoded for an ICMP error, but not for a tunnel packet.
func Marshal(p *Packet) ([]byte, error) {
	b := make([]byte, 0, 128)
	b = append(append(b, p.EthDst[:]...), p.EthSrc[:]...)
	if p.VLAN&0x1000 != 0 {
		b = be.AppendUint16(be.AppendUint16(b, 0x8100), uint16(p.VLANPriority)<<13|p.VLAN&0xfff)
	}
	b = be.AppendUint16(b, p.EthType)
	switch p.EthType {
	case EthARP:
		return appendARP(b, p)
	case EthIPv4, EthIPv6:
		return appendIP(b, p)
	}
	return b, nil
}

func appendARP(b []byte, p *Packet) ([]byte, error) {
	if !p.ARPSPA.Is4() || !p.ARPTPA.Is4() {
		return nil, fmt.Errorf("packet %s: the addresses of ARP are IPv4", p)
	}
	b = be.AppendUint16(append(b, 0, 1, 8, 0, 6, 4), p.ARPOp)
	b = append(append(b, p.ARPSHA[:]...), p.ARPSPA.AsSlice()...)
	return append(append(b, p.ARPTHA[:]...), p.ARPTPA.AsSlice()...), nil
}

func appendIP(b []byte, p *Packet) ([]byte, error) {
	v6 := p.EthType == EthIPv6
	if !p.Src.IsValid() || !p.Dst.IsValid() || p.Src.Is6() != v6 || p.Dst.Is6() != v6 {
		return nil, fmt.Errorf("packet %s: the addresses are not of the family of Ethernet type %#04x", p, p.EthType)
	}
	start := len(b)
	head := ip4Header
	if v6 {
		head = ip6Header
		if p.Frag != 0 {
			head += fragHeader
		}
	}
	b = append(b, make([]byte, head)...)
	b, err := appendL4(b, p)
	if err != nil {
		return nil, err
	}
	if n := start + p.Size - len(b); p.Size > 0 && n > 0 {
		b = append(b, make([]byte, n)...)
	}
	if p.Frag != fragLater {
		if err := checksumL4(b[start+head:], p); err != nil {
			return nil, err
		}
	}
	h := b[start:]
	if v6 {
		putIPv6(h, p)
	} else {
		putIPv4(h, p)
	}
	return b, nil
}

func putIPv4(h []byte, p *Packet) {
	h[0] = 0x45
	h[1] = p.TOS
	be.PutUint16(h[2:], uint16(len(h)))
	var frag uint16
	switch {
	case p.Frag == fragFirst:
		frag = moreFrags
	case p.Frag == fragLater:
		frag = laterFragOffset
	case p.DF:
		frag = dontFrag
	}
	be.PutUint16(h[6:], frag)
	h[8] = p.TTL
	h[9] = p.Proto
	copy(h[12:], p.Src.AsSlice())
	copy(h[16:], p.Dst.AsSlice())
	be.PutUint16(h[10:], checksum.Sum(0).Add(h[:ip4Header]).Fold())
}

func putIPv6(h []byte, p *Packet) {
	h[0] = 0x60 | p.TOS>>4
	h[1] = p.TOS << 4
	be.PutUint16(h[4:], uint16(len(h)-ip6Header))
	h[6] = p.Proto
	h[7] = p.TTL
	copy(h[8:], p.Src.AsSlice())
	copy(h[24:], p.Dst.AsSlice())
	if p.Frag != 0 {
		h[6] = protoIPv6Fragment
		h[ip6Header] = p.Proto
		off := uint16(1)
		if p.Frag == fragLater {
			off = laterFragOffset << 3
		}
		be.PutUint16(h[ip6Header+2:], off)
	}
}

func appendL4(b []byte, p *Packet) ([]byte, error) {
	if p.Frag == fragLater {
		return append(b, 0, 0, 0, 0, 0, 0, 0, 0), nil
	}
	switch p.Proto {
	case ProtoTCP:
		b = be.AppendUint16(be.AppendUint16(b, p.SrcPort), p.DstPort)
		b = be.AppendUint32(be.AppendUint32(b, p.Seq), p.Ack)
		return append(b, 5<<4, p.TCPFlags, 0xff, 0xff, 0, 0, 0, 0), nil
	case ProtoUDP:
		b = be.AppendUint16(be.AppendUint16(b, p.SrcPort), p.DstPort)
		return append(b, 0, 8, 0, 0), nil
	case ProtoSCTP:
		b = be.AppendUint16(be.AppendUint16(b, p.SrcPort), p.DstPort)
		b = append(b, 0, 0, 0, 0, 0, 0, 0, 0)
		// An INIT chunk: tag, window, streams, first sequence number.
		return append(b, 1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1), nil
	case ProtoICMP, ProtoICMPv6:
		return appendICMP(b, p)
	}
	return b, nil
}

func appendICMP(b []byte, p *Packet) ([]byte, error) {
	b = append(b, p.ICMPType, p.ICMPCode, 0, 0)
	switch {
	case p.IsICMPError() && p.Inner != nil:
		return appendIP(be.AppendUint32(b, uint32(p.PathMTU)), p.Inner) // ICMPv4 uses only the low 16 bits
	case p.Proto == ProtoICMPv6 && (p.ICMPType == ICMPv6NeighSolicit || p.ICMPType == ICMPv6NeighAdvert):
		if !p.NDTarget.Is6() {
			return nil, fmt.Errorf("packet %s: no target address", p)
		}
		b = append(append(b, 0x60, 0, 0, 0), p.NDTarget.AsSlice()...)
		if p.ICMPType == ICMPv6NeighSolicit && p.NDSLL != (MAC{}) {
			b = append(append(b, 1, 1), p.NDSLL[:]...)
		}
		if p.ICMPType == ICMPv6NeighAdvert && p.NDTLL != (MAC{}) {
			b = append(append(b, 2, 1), p.NDTLL[:]...)
		}
		return b, nil
	}
	return be.AppendUint16(be.AppendUint16(b, p.ICMPID), p.ICMPSeq), nil
}

// checksumL4 writes the transport checksum into l4, which holds the encoded transport header and data of the packet p.
// For UDP it also writes the length field.
func checksumL4(l4 []byte, p *Packet) error {
	at := 0
	switch p.Proto {
	case ProtoTCP:
		at = 16
	case ProtoUDP:
		at = 6
		be.PutUint16(l4[4:], uint16(len(l4)))
	case ProtoICMP, ProtoICMPv6:
		at = 2
	case ProtoSCTP:
		binary.LittleEndian.PutUint32(l4[8:], crc32.Checksum(l4, crc32.MakeTable(crc32.Castagnoli)))
		return nil
	default:
		return nil
	}
	var s checksum.Sum
	if p.Proto != ProtoICMP {
		s = checksum.Pseudo(p.Src, p.Dst, p.Proto, len(l4))
	}
	c := s.Add(l4).Fold()
	if c == 0 && p.Proto == ProtoUDP {
		c = 0xffff
	}
	be.PutUint16(l4[at:], c)
	return nil
}

// Unmarshal parses the Ethernet frame in b. The result rest holds any bytes after the end of the packet, such as
// padding. For an IP packet, p.Size is set to the length that the IP header states.
func Unmarshal(b []byte) (p *Packet, rest []byte, err error) {
	if len(b) < ethHeader {
		return nil, nil, fmt.Errorf("a frame of %d bytes has no Ethernet header", len(b))
	}
	p = &Packet{EthDst: MAC(b[:6]), EthSrc: MAC(b[6:12]), EthType: be.Uint16(b[12:])}
	b = b[ethHeader:]
	if p.EthType == 0x8100 {
		if len(b) < vlanHeader {
			return nil, nil, fmt.Errorf("the frame ends in its VLAN tag")
		}
		tci := be.Uint16(b)
		p.VLAN = 0x1000 | tci&0xfff
		p.VLANPriority = uint8(tci >> 13)
		p.EthType = be.Uint16(b[2:])
		b = b[vlanHeader:]
	}
	switch p.EthType {
	case EthARP:
		if len(b) < arpLength {
			return nil, nil, fmt.Errorf("ARP of %d bytes, want %d", len(b), arpLength)
		}
		p.ARPOp = be.Uint16(b[6:])
		p.ARPSHA = MAC(b[8:14])
		p.ARPTHA = MAC(b[18:24])
		p.ARPSPA, p.ARPTPA = netip.AddrFrom4([4]byte(b[14:18])), netip.AddrFrom4([4]byte(b[24:28]))
		return p, b[arpLength:], nil
	case EthIPv4, EthIPv6:
		n, err := p.unmarshalIP(b)
		if err != nil {
			return nil, nil, err
		}
		return p, b[n:], nil
	}
	return p, b, nil
}

// unmarshalIP parses the IP packet at the start of b into p. It returns the packet's length in bytes, or len(b) if the
// packet is truncated.
func (p *Packet) unmarshalIP(b []byte) (int, error) {
	if p.EthType == EthIPv4 {
		if len(b) < ip4Header || b[0]>>4 != 4 {
			return 0, fmt.Errorf("no IPv4 header in %d bytes", len(b))
		}
		head, n := int(b[0]&15)*4, int(be.Uint16(b[2:]))
		if head < ip4Header || n < head || head > len(b) {
			return 0, fmt.Errorf("IPv4 header of %d bytes in a packet of %d, %d are there", head, n, len(b))
		}
		p.Size = n
		n = min(n, len(b))
		p.TOS = b[1]
		p.TTL = b[8]
		p.Proto = b[9]
		p.Src, p.Dst = netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
		frag := be.Uint16(b[6:])
		p.DF = frag&dontFrag != 0
		p.setFrag(frag&0x1fff != 0, frag&moreFrags != 0)
		return n, p.unmarshalL4(b[head:n])
	}
	if len(b) < ip6Header || b[0]>>4 != 6 {
		return 0, fmt.Errorf("no IPv6 header in %d bytes", len(b))
	}
	n := ip6Header + int(be.Uint16(b[4:]))
	p.Size = n
	n = min(n, len(b))
	p.TOS = b[0]<<4 | b[1]>>4
	p.Proto = b[6]
	p.TTL = b[7]
	p.Src, p.Dst = netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
	l4 := b[ip6Header:n]
	if p.Proto == protoIPv6Fragment {
		if len(l4) < fragHeader {
			return 0, fmt.Errorf("the packet ends in its fragment header")
		}
		off := be.Uint16(l4[2:])
		p.Proto = l4[0]
		p.setFrag(off>>3 != 0, off&1 != 0)
		l4 = l4[fragHeader:]
	}
	return n, p.unmarshalL4(l4)
}

func (p *Packet) setFrag(later, more bool) {
	switch {
	case later:
		p.Frag = fragLater
	case more:
		p.Frag = fragFirst
	}
}

// unmarshalL4 parses the transport header in b into p. Only the first 8 bytes of a TCP, UDP or SCTP header are
// required, because an ICMP error may truncate the packet that it quotes.
func (p *Packet) unmarshalL4(b []byte) error {
	if p.Frag == fragLater {
		return nil
	}
	short := func(n int) error {
		return fmt.Errorf("%s header of %d bytes, want %d", ProtoName(p.Proto), len(b), n)
	}
	switch p.Proto {
	case ProtoTCP, ProtoUDP, ProtoSCTP:
		if len(b) < 8 {
			return short(8)
		}
		p.SrcPort, p.DstPort = be.Uint16(b), be.Uint16(b[2:])
		if p.Proto == ProtoTCP {
			p.Seq = be.Uint32(b[4:])
			if len(b) >= 14 {
				p.Ack = be.Uint32(b[8:])
				p.TCPFlags = b[13]
			}
		}
	case ProtoICMP, ProtoICMPv6:
		if len(b) < 8 {
			return short(8)
		}
		p.ICMPType = b[0]
		p.ICMPCode = b[1]
		return p.unmarshalICMP(b[4:])
	}
	return nil
}

func (p *Packet) unmarshalICMP(b []byte) error {
	switch {
	case p.IsICMPError():
		p.Inner = &Packet{EthType: p.EthType}
		if p.TooBig() {
			p.PathMTU = int(be.Uint32(b))
		}
		_, err := p.Inner.unmarshalIP(b[4:])
		return err
	case p.Proto == ProtoICMPv6 && (p.ICMPType == ICMPv6NeighSolicit || p.ICMPType == ICMPv6NeighAdvert):
		if len(b) < 20 {
			return fmt.Errorf("neighbour discovery of %d bytes, want 20", len(b))
		}
		p.NDTarget = netip.AddrFrom16([16]byte(b[4:20]))
		for o := b[20:]; len(o) >= 8 && o[1] > 0 && len(o) >= int(o[1])*8; o = o[int(o[1])*8:] {
			switch o[0] {
			case 1:
				p.NDSLL = MAC(o[2:8])
			case 2:
				p.NDTLL = MAC(o[2:8])
			}
		}
	default:
		p.ICMPID, p.ICMPSeq = be.Uint16(b), be.Uint16(b[2:])
	}
	return nil
}

// MarshalData returns the wire format of the UDP or TCP packet p, as an Ethernet frame with the given data as its
// payload.
func MarshalData(p *Packet, data []byte) ([]byte, error) {
	q := *p
	q.Size = 0
	q.MaxFragment = 0
	q.Inner = nil
	q.Size = q.Length() + len(data)
	b, err := Marshal(&q)
	if err != nil {
		return nil, err
	}
	header := udpHeader
	sum := 6
	if p.Proto == ProtoTCP {
		header = tcpHeader
		sum = 16
	}
	l4 := b[len(b)-header-len(data):]
	copy(l4[header:], data)
	l4[sum] = 0
	l4[sum+1] = 0
	return b, checksumL4(l4, &q)
}
