// Package netfilter is what Linux's conntrack knows of one connection: which packets may begin it, which are invalid,
// and how long it lives. Hosts use it, and so does Open vSwitch on the kernel's datapath. Sequence numbers are not
// checked.
package netfilter

import (
	"time"

	"towtank/sim/packet"
)

// Timeout is the name of a sysctl with a time in seconds.
type Timeout string

const (
	prefix = "net.netfilter.nf_conntrack_"

	udp             Timeout = prefix + "udp_timeout"
	udpStream       Timeout = prefix + "udp_timeout_stream"
	icmp            Timeout = prefix + "icmp_timeout"
	icmpv6          Timeout = prefix + "icmpv6_timeout"
	sctpCookieWait  Timeout = prefix + "sctp_timeout_cookie_wait"
	sctpEstablished Timeout = prefix + "sctp_timeout_established"
	generic         Timeout = prefix + "generic_timeout"
)

// Defaults are the timeouts after a boot.
var Defaults = map[Timeout]int{
	udp: 30, udpStream: 120, icmp: 30, icmpv6: 30, sctpCookieWait: 3, sctpEstablished: 210, generic: 600,
	tcpSynSent: 120, tcpSynRecv: 60, tcpEstablished: 432000, tcpFinWait: 120, tcpCloseWait: 60, tcpLastAck: 30,
	tcpTimeWait: 120, tcpClose: 10, tcpUnacknowledged: 300,
}

// streamAfter is the age at which UDP with a reply gets the longer timeout (nf_conntrack_proto_udp.c).
const streamAfter = 2 * time.Second

// Verdict is what a packet is to the entry that has its addresses and ports.
type Verdict uint8

// The verdicts.
const (
	Belongs Verdict = iota
	Invalid
	Reopens // the connection is over, and this begins another: the entry goes
	Refuses // an RST before any reply: it belongs to the entry, which goes at once
)

// State is that of one connection. It is zero before the first packet.
type State struct {
	Replied bool
	tcp     tcp
}

// Opens reports whether a packet without an entry begins a connection; if not, it is invalid. loose is the sysctl
// nf_conntrack_tcp_loose: TCP is picked up in the middle, though never by a FIN or an RST.
func Opens(p *packet.Packet, loose bool) bool {
	switch p.Proto {
	case packet.ProtoTCP:
		s := segmentOf(p.TCPFlags)
		return s == syn || (s == ack && loose)
	case packet.ProtoICMP:
		const timestamp, information, addressMask = 13, 15, 17
		t := p.ICMPType
		return t == packet.ICMPEchoRequest || t == timestamp || t == information || t == addressMask
	case packet.ProtoICMPv6:
		return p.ICMPType == packet.ICMPv6EchoRequest
	}
	return true
}

// Reports reports whether an ICMP error may be about a connection: it goes to who sent the packet in it.
func Reports(p *packet.Packet) bool { return p.Inner != nil && p.Inner.Src == p.Dst }

// Update takes a packet of a connection of some age, also its first. It returns how long the entry lives from now on,
// "" if that stays as it is.
func (s *State) Update(p *packet.Packet, reply bool, age time.Duration) (v Verdict, timeout Timeout) {
	switch p.Proto {
	case packet.ProtoTCP:
		v, timeout = s.tcp.update(segmentOf(p.TCPFlags), reply, s.Replied)
	case packet.ProtoUDP:
		timeout = udp
		if s.Replied && age > streamAfter {
			timeout = udpStream
		}
	case packet.ProtoSCTP: // chunks are not modelled: the reply completes the handshake
		timeout = sctpCookieWait
		if s.Replied || reply {
			timeout = sctpEstablished
		}
	case packet.ProtoICMP:
		timeout = icmp
	case packet.ProtoICMPv6:
		timeout = icmpv6
	default:
		timeout = generic
	}
	s.Replied = s.Replied || (reply && v == Belongs)
	return v, timeout
}

// TCP is the state as conntrack -L prints it.
func (s *State) TCP() string { return states[s.tcp.state].name }

// Restored returns the state of an entry that a program has created.
func Restored(proto uint8, replied, closing bool) State {
	s := State{Replied: replied || proto == packet.ProtoTCP, tcp: tcp{state: established}}
	if closing {
		s.tcp.state = closeWait
	}
	return s
}

// Closing reports whether an end of a TCP connection has sent a FIN or an RST.
func (s *State) Closing() bool { return s.tcp.state >= finWait }

// IsOpen reports whether the entry is one of UDP, or of a TCP connection that has not ended.
func (s *State) IsOpen(proto uint8) bool {
	return proto == packet.ProtoUDP || (proto == packet.ProtoTCP && s.tcp.state < timeWait)
}
