package packetin

import (
	"encoding/binary"
	"net/netip"

	"towtank/lib/checksum"
)

// Constants that identify fragments: masks for IPv4's flags and offset field, and the protocol number and length of
// IPv6's fragment header.
const (
	moreFragments, fragmentOffset = 0x2000, 0x1fff
	protoFragment, fragmentHeader = 44, 8
)

// Fragment reports whether the Ethernet frame carries a fragment of an IP packet. For the first fragment of a UDP
// datagram, it also returns emptyFrame, which carries an empty datagram with the same addresses and ports. The switch
// cannot match the ports of a fragment, so the agent sends emptyFrame to create the conntrack entry. An IPv6 fragment
// is recognised only if the fragment header is the first extension header.
func Fragment(frame []byte) (emptyFrame []byte, is bool) {
	if len(frame) < ethHeader {
		return nil, false
	}
	ip := frame[ethHeader:]
	switch binary.BigEndian.Uint16(frame[12:]) {
	case 0x0800:
		if len(ip) < 20 {
			return nil, false
		}
		word := binary.BigEndian.Uint16(ip[6:])
		size := int(ip[0]&15) * 4
		if word&(moreFragments|fragmentOffset) == 0 {
			return nil, false
		}
		if word&fragmentOffset != 0 || ip[9] != protoUDP || size < 20 || len(ip) < size+udpHeader {
			return nil, true
		}
		h := append([]byte{}, ip[:20]...)
		h[0] = 0x45 // without options
		binary.BigEndian.PutUint16(h[2:], uint16(len(h)+udpHeader))
		binary.BigEndian.PutUint32(h[4:], 0)
		h[10] = 0
		h[11] = 0
		binary.BigEndian.PutUint16(h[10:], checksum.Sum(0).Add(h).Fold())
		src := netip.AddrFrom4([4]byte(h[12:16]))
		dst := netip.AddrFrom4([4]byte(h[16:20]))
		return withUDP(frame, h, ip[size:], src, dst), true
	case 0x86dd:
		if len(ip) < 40 || ip[6] != protoFragment {
			return nil, false
		}
		if len(ip) < 40+fragmentHeader+udpHeader || ip[40] != protoUDP || binary.BigEndian.Uint16(ip[42:])>>3 != 0 {
			return nil, true
		}
		h := append([]byte{}, ip[:40]...)
		h[6] = protoUDP
		binary.BigEndian.PutUint16(h[4:], udpHeader)
		src := netip.AddrFrom16([16]byte(h[8:24]))
		dst := netip.AddrFrom16([16]byte(h[24:40]))
		return withUDP(frame, h, ip[40+fragmentHeader:], src, dst), true
	}
	return nil, false
}

// withUDP builds an Ethernet frame that carries an empty UDP datagram. It copies the Ethernet header from frame, uses
// ip as the IP header, and takes the ports from the UDP header udp. The addresses src and dst are needed for the
// checksum.
func withUDP(frame, ip, udp []byte, src, dst netip.Addr) []byte {
	b := append(append([]byte{}, udp[:4]...), 0, udpHeader, 0, 0)
	sum := checksum.Pseudo(src, dst, protoUDP, len(b)).Add(b).Fold()
	if sum == 0 {
		sum = 0xffff
	}
	binary.BigEndian.PutUint16(b[6:], sum)
	return append(append(append([]byte{}, frame[:ethHeader]...), ip...), b...)
}
