// Package netfilter models the per-connection state of Linux conntrack: which packets can start a connection, which
// packets are invalid, and when the entry expires. Both sim/host and the kernel datapath of sim/ovs use it. It does not
// check sequence numbers. Start reading at State.Update.
package netfilter

import (
	"time"

	"towtank/sim/packet"
)

// Timeout is the name of a conntrack timeout sysctl, whose value is in seconds.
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

// DefaultTimeouts holds the kernel's default value of each timeout, in seconds.
var DefaultTimeouts = map[Timeout]int{
	udp: 30, udpStream: 120, icmp: 30, icmpv6: 30, sctpCookieWait: 3, sctpEstablished: 210, generic: 600,
	tcpSynSent: 120, tcpSynRecv: 60, tcpEstablished: 432000, tcpFinWait: 120, tcpCloseWait: 60, tcpLastAck: 30,
	tcpTimeWait: 120, tcpClose: 10, tcpUnacknowledged: 300,
}

// streamAfter is the age after which a UDP connection that has seen a reply gets the longer stream timeout
// (nf_conntrack_proto_udp.c).
const streamAfter = 2 * time.Second

// Verdict classifies a packet relative to the conntrack entry with the same addresses and ports.
type Verdict uint8

// The verdicts of conntrack on a packet, as State.Update returns them.
const (
	Valid    Verdict = iota // the packet is part of the connection
	Invalid                 // the packet is not valid in the connection's state
	Reopened                // the packet starts a new connection in place of a finished one: remove the entry
	Refused                 // an RST before any reply: it is part of the connection, but remove the entry at once
)

// State is the conntrack state of one connection. The zero value is the state before the first packet.
type State struct {
	Replied bool
	tcp     tcp
}

// CanStartConnection reports whether a packet that has no conntrack entry may create one. If not, conntrack treats the
// packet as invalid. The flag loose is the sysctl nf_conntrack_tcp_loose. It lets an ACK, but not a FIN or an RST, pick
// up a TCP connection in mid-stream.
func CanStartConnection(p *packet.Packet, loose bool) bool {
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

// CanBeRelated reports whether the ICMP error p can be related to a connection: it must quote a packet, and be
// addressed to that packet's sender.
func CanBeRelated(p *packet.Packet) bool { return p.Inner != nil && p.Inner.Src == p.Dst }

// Update advances the connection's state for the packet p, which may be the first packet. Set reply if the packet
// travels in the reply direction. The age is the time since the connection started. Update returns the verdict on the
// packet, and the name of the timeout with which to refresh the conntrack entry. An empty name means that the entry's
// expiry time stays unchanged.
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
	s.Replied = s.Replied || (reply && v == Valid)
	return v, timeout
}

// TCP returns the name of the TCP state as conntrack -L prints it.
func (s *State) TCP() string { return states[s.tcp.state].name }

// RestoredState returns the state for a conntrack entry that a program inserts, rather than a packet. A TCP entry
// always counts as having seen a reply. Its TCP state is CLOSE_WAIT if closing is set, and ESTABLISHED otherwise.
func RestoredState(proto uint8, replied, closing bool) State {
	s := State{Replied: replied || proto == packet.ProtoTCP, tcp: tcp{state: established}}
	if closing {
		s.tcp.state = closeWait
	}
	return s
}

// Closing reports whether an end of a TCP connection has sent a FIN or an RST.
func (s *State) Closing() bool { return s.tcp.state >= finWait }

// IsOpen reports whether the connection is UDP, or is TCP and has not reached TIME_WAIT or CLOSE.
func (s *State) IsOpen(proto uint8) bool {
	return proto == packet.ProtoUDP || (proto == packet.ProtoTCP && s.tcp.state < timeWait)
}
