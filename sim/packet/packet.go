// Package packet defines the packets of the simulated network, which the switch model, the host model and the scenarios
// share. Start with Packet, a parsed Ethernet frame whose fields follow the names in OVS where possible. Queue orders
// deliveries between devices, TraceStep and Event describe a packet's path, and Marshal and Unmarshal convert to and
// from the wire format.
package packet

import (
	"fmt"
	"net/netip"
	"strings"
)

// MAC is an Ethernet address.
type MAC [6]byte

// String returns the address in colon notation.
func (m MAC) String() string {
	return fmt.Sprintf("%02x:%02x:%02x:%02x:%02x:%02x", m[0], m[1], m[2], m[3], m[4], m[5])
}

// ParseMAC parses a MAC address in colon notation, such as 0a:00:00:00:00:01. The digits may be lower or upper case.
func ParseMAC(s string) (MAC, error) {
	var m MAC
	if len(s) == 17 {
		if n, err := fmt.Sscanf(s, "%02x:%02x:%02x:%02x:%02x:%02x", &m[0], &m[1], &m[2], &m[3], &m[4], &m[5]); n == 6 &&
			err == nil {
			return m, nil
		}
	}
	return m, fmt.Errorf("MAC address %q: want six hexadecimal bytes as 0a:00:00:00:00:01", s)
}

// Broadcast is ff:ff:ff:ff:ff:ff.
var Broadcast = MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// IsMulticast reports whether the address is a group address (broadcast included).
func (m MAC) IsMulticast() bool { return m[0]&1 == 1 }

// Ethernet types.
const (
	EthIPv4 uint16 = 0x0800
	EthARP  uint16 = 0x0806
	EthIPv6 uint16 = 0x86dd
)

// IP protocol numbers.
const (
	ProtoICMP   uint8 = 1
	ProtoTCP    uint8 = 6
	ProtoUDP    uint8 = 17
	ProtoICMPv6 uint8 = 58
	ProtoSCTP   uint8 = 132
)

// TCP flags.
const (
	FIN uint8 = 1 << iota
	SYN
	RST
	PSH
	ACK
)

// ICMP and ICMPv6 types that the model sends or handles.
const (
	ICMPEchoReply uint8 = 0
	// code 0 net, 1 host, 3 port, 4 fragmentation needed, 10 host prohibited, 13 admin prohibited
	ICMPUnreachable    uint8 = 3
	ICMPEchoRequest    uint8 = 8
	ICMPTimeExceeded   uint8 = 11
	ICMPv6Unreachable  uint8 = 1 // code 0 no route, 1 prohibited, 3 address, 4 port
	ICMPv6PacketTooBig uint8 = 2
	ICMPv6TimeExceeded uint8 = 3
	ICMPv6EchoRequest  uint8 = 128
	ICMPv6EchoReply    uint8 = 129
	ICMPv6NeighSolicit uint8 = 135
	ICMPv6NeighAdvert  uint8 = 136
)

// CodeFragmentationNeeded is the ICMPUnreachable code for "fragmentation needed".
const CodeFragmentationNeeded = 4

// Packet is one parsed Ethernet frame. A zero EthType never occurs on the wire. Packets are passed by pointer, and have
// one owner at a time. A device must clone a packet that it does not own before it keeps or modifies it.
type Packet struct {
	EthSrc, EthDst MAC
	EthType        uint16
	VLAN           uint16 // VLAN id with bit 12 (0x1000, CFI) set if a tag is present, as OVS's vlan_tci; 0 without tag
	VLANPriority   uint8

	// ARP (EthType EthARP).
	ARPOp  uint16 // 1 request, 2 reply
	ARPSHA MAC
	ARPTHA MAC
	ARPSPA netip.Addr
	ARPTPA netip.Addr

	// IPv4 and IPv6.
	Src, Dst netip.Addr
	Proto    uint8
	TTL      uint8
	TOS      uint8 // DSCP and ECN
	DF       bool
	Frag     uint8 // 0 not a fragment, 1 first, 3 later

	// TCP, UDP, SCTP.
	SrcPort, DstPort uint16
	TCPFlags         uint8
	Seq, Ack         uint32

	// ICMP and ICMPv6.
	ICMPType, ICMPCode uint8
	ICMPID, ICMPSeq    uint16
	// NDTarget, NDSLL and NDTLL are the fields of neighbour solicitations and advertisements.
	NDTarget     netip.Addr
	NDSLL, NDTLL MAC

	// Inner is the encapsulated frame of a tunnel packet, or the packet that an ICMP error quotes. The Ethernet fields
	// of a quoted packet are meaningless.
	Inner *Packet
	// TunnelID is the VNI of a tunnel packet (UDP to port 6081 or 4789 with Inner set).
	TunnelID uint64

	// Sealed is the payload of a WireGuard packet.
	Sealed *Sealed
	// Decrypted is set on a packet that arrived through WireGuard. Unauthenticated is set, until the frame leaves the
	// switch, on a frame that the kernel datapath received through a tunnel without WireGuard. It is also set on a
	// packet that an external host injects from a Pod's address. Both are only for the tank's checks, and must not
	// influence nodes.
	Decrypted, Unauthenticated bool

	// PathMTU is the next-hop MTU, in bytes, of a "fragmentation needed" or "packet too big" error.
	PathMTU int

	// Size is the length of the IP packet in bytes, headers included (0: as small as possible).
	Size int
	// MaxFragment is the length of the packet's longest fragment, or 0 if it was not fragmented. The model represents
	// all fragments as one Packet.
	MaxFragment int
	// Payload is carried unchanged end to end; the model's applications read it.
	Payload string

	// Mark is the kernel's skb mark (OVS: pkt_mark). It never leaves a host.
	Mark uint32
	// CTState and CTMark are the ct_state and ct_mark from the host's conntrack, on a packet that enters a switch with
	// the kernel datapath. Flows see them until the first ct action.
	CTState, CTMark uint32

	// Trace identifies the probe that the packet belongs to, or is 0. Replies inherit it.
	Trace uint64
}

// Clone returns a copy of the packet, including copies of any packets nested in it. The Sealed value of a WireGuard
// handshake is shared rather than copied.
func (p *Packet) Clone() *Packet {
	q := *p
	if p.Inner != nil {
		q.Inner = p.Inner.Clone()
	}
	if p.Sealed != nil && p.Sealed.Packet != nil {
		s := *p.Sealed
		s.Packet = s.Packet.Clone()
		q.Sealed = &s
	}
	return &q
}

// Fragmented reports whether the packet stands for several IP fragments; see MaxFragment.
func (p *Packet) Fragmented() bool { return p.MaxFragment > 0 && p.Size > p.MaxFragment }

// TooBig reports whether p is an ICMP "fragmentation needed" or ICMPv6 "packet too big" error.
func (p *Packet) TooBig() bool {
	return (p.Proto == ProtoICMP && p.ICMPType == ICMPUnreachable && p.ICMPCode == CodeFragmentationNeeded) ||
		(p.Proto == ProtoICMPv6 && p.ICMPType == ICMPv6PacketTooBig)
}

// Lengths of headers in bytes.
const (
	udpHeader    = 8
	tcpHeader    = 20
	tunnelHeader = 8 // for VXLAN, and for Geneve without options
)

// The maximum lengths of ICMP and ICMPv6 errors in bytes, including the quoted packet (RFC 1812, section 4.3.2.3; RFC
// 4443, section 3.1).
const maxICMPError4, maxICMPError6 = 576, 1280

// Length returns the length of the IP packet in bytes or, if it is fragmented, the length of its longest fragment.
func (p *Packet) Length() int {
	if p.Size > 0 {
		if p.MaxFragment > 0 {
			return min(p.Size, p.MaxFragment)
		}
		return p.Size
	}
	s := ip4Header
	if p.EthType == EthIPv6 {
		s = ip6Header
	}
	switch p.Proto {
	case ProtoTCP:
		s += tcpHeader
	default:
		s += udpHeader
	}
	if p.Inner == nil {
		return s
	}
	if p.IsICMPError() {
		if p.EthType == EthIPv6 {
			return min(s+p.Inner.Length(), maxICMPError6)
		}
		return min(s+p.Inner.Length(), maxICMPError4)
	}
	s += tunnelHeader + ethHeader // a tunnel carries the whole frame
	if p.Inner.VLAN != 0 {
		s += vlanHeader
	}
	return s + p.Inner.Length()
}

// IsIP reports whether the packet is IPv4 or IPv6.
func (p *Packet) IsIP() bool { return p.EthType == EthIPv4 || p.EthType == EthIPv6 }

// IsICMPError reports whether the packet is an ICMP or ICMPv6 error message. An ICMP redirect or source quench does not
// count.
func (p *Packet) IsICMPError() bool {
	switch p.Proto {
	case ProtoICMP:
		return p.ICMPType == ICMPUnreachable || p.ICMPType == ICMPTimeExceeded || p.ICMPType == 12
	case ProtoICMPv6:
		return p.ICMPType < 128
	}
	return false
}

// SetIPs sets the source and destination addresses, and sets EthType to match the family of dst.
func (p *Packet) SetIPs(src, dst netip.Addr) {
	p.Src = src
	p.Dst = dst
	p.EthType = EthIPv4
	if dst.Is6() {
		p.EthType = EthIPv6
	}
}

// ProtoName returns the name of an IP protocol number: tcp, udp, sctp, icmp or icmp6. For any other protocol it returns
// the number in decimal.
func ProtoName(n uint8) string {
	switch n {
	case ProtoTCP:
		return "tcp"
	case ProtoUDP:
		return "udp"
	case ProtoSCTP:
		return "sctp"
	case ProtoICMP:
		return "icmp"
	case ProtoICMPv6:
		return "icmp6"
	}
	return fmt.Sprint(n)
}

// String describes the packet in one line, for traces and errors.
func (p *Packet) String() string {
	var b strings.Builder
	if p.VLAN != 0 {
		fmt.Fprintf(&b, "vlan %d ", p.VLAN&0xfff)
	}
	switch {
	case p.EthType == EthARP:
		verb := "request"
		if p.ARPOp == 2 {
			verb = "reply"
		}
		fmt.Fprintf(&b, "arp %s spa=%s tpa=%s sha=%s", verb, p.ARPSPA, p.ARPTPA, p.ARPSHA)
	case p.IsIP():
		name := ProtoName(p.Proto)
		switch p.Proto {
		case ProtoTCP, ProtoUDP, ProtoSCTP:
			fmt.Fprintf(&b, "%s %s -> %s", name, netip.AddrPortFrom(p.Src, p.SrcPort),
				netip.AddrPortFrom(p.Dst, p.DstPort))
			if p.Proto == ProtoTCP {
				fmt.Fprintf(&b, " [%s]", flagString(p.TCPFlags))
			}
		case ProtoICMP, ProtoICMPv6:
			fmt.Fprintf(&b, "%s %s -> %s type=%d code=%d", name, p.Src, p.Dst, p.ICMPType, p.ICMPCode)
		default:
			fmt.Fprintf(&b, "proto %s %s -> %s", name, p.Src, p.Dst)
		}
		if p.Inner != nil {
			fmt.Fprintf(&b, " {%s}", p.Inner)
		}
		if p.Sealed != nil {
			b.WriteString(" wireguard")
		}
	default:
		fmt.Fprintf(&b, "eth type 0x%04x", p.EthType)
	}
	return b.String()
}

func flagString(f uint8) string {
	var s []string
	for i, n := range []string{"FIN", "SYN", "RST", "PSH", "ACK"} {
		if f&(1<<i) != 0 {
			s = append(s, n)
		}
	}
	return strings.Join(s, "+")
}

// TraceStep is one step in the trace of a packet's path, such as a matched flow, a route lookup or a drop.
type TraceStep struct {
	Node  string // node, Pod or external host
	Where string // "table 11 ServiceLB", "nat POSTROUTING", "route", "link eth0", …
	Text  string // what matched and what was done, in the canonical text of the object
	Drop  bool   // the packet ends here; Text says why
	// Cookie is the cookie of the matched flow, which identifies the flow's owner. It is 0 if no flow matched.
	Cookie uint64
	// Event is the value from which Text was printed. It is nil for steps that no program needs to distinguish.
	Event Event
}

// Tracer receives the steps of packets while a trace is on; devices with a nil Tracer record
// nothing.
type Tracer interface {
	Step(s TraceStep)
}
