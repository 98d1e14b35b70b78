package netfilter

import "towtank/sim/packet"

const (
	tcpSynSent        Timeout = prefix + "tcp_timeout_syn_sent"
	tcpSynRecv        Timeout = prefix + "tcp_timeout_syn_recv"
	tcpEstablished    Timeout = prefix + "tcp_timeout_established"
	tcpFinWait        Timeout = prefix + "tcp_timeout_fin_wait"
	tcpCloseWait      Timeout = prefix + "tcp_timeout_close_wait"
	tcpLastAck        Timeout = prefix + "tcp_timeout_last_ack"
	tcpTimeWait       Timeout = prefix + "tcp_timeout_time_wait"
	tcpClose          Timeout = prefix + "tcp_timeout_close"
	tcpUnacknowledged Timeout = prefix + "tcp_timeout_unacknowledged"
)

// state is conntrack's state of a TCP connection. Conntrack sits between the two ends, so it keeps one state for the
// whole connection rather than one for each end.
type state uint8

const (
	none state = iota
	synSent
	synSent2 // both ends have sent a SYN
	synRecv
	established
	finWait   // the first FIN
	closeWait // its ACK
	lastAck   // the second FIN
	timeWait  // its ACK
	closed    // an RST

	// The remaining values are not states, but other results of state.next.
	invalid
	ignored // the segment passes without a state change, as conntrack may have missed a packet
)

var states = [...]struct {
	name    string
	timeout Timeout
}{
	none: {"NONE", tcpSynSent}, synSent: {"SYN_SENT", tcpSynSent}, synSent2: {"SYN_SENT2", tcpSynSent},
	synRecv: {"SYN_RECV", tcpSynRecv}, established: {"ESTABLISHED", tcpEstablished}, finWait: {"FIN_WAIT", tcpFinWait},
	closeWait: {"CLOSE_WAIT", tcpCloseWait}, lastAck: {"LAST_ACK", tcpLastAck}, timeWait: {"TIME_WAIT", tcpTimeWait},
	closed: {"CLOSE", tcpClose},
}

// segment classifies a TCP packet by its flags.
type segment uint8

const (
	badFlags segment = iota
	syn
	synAck
	ack
	fin
	rst
)

func segmentOf(flags uint8) segment {
	switch flags &^ packet.PSH {
	case packet.SYN:
		return syn
	case packet.SYN | packet.ACK:
		return synAck
	case packet.ACK:
		return ack
	case packet.FIN | packet.ACK:
		return fin
	case packet.RST, packet.RST | packet.ACK:
		return rst
	}
	return badFlags
}

// next returns the state of the connection after the TCP segment seg. It returns the special value invalid if the
// segment is not allowed, and the special value ignored if the segment passes without a state change. Set reply if the
// segment travels in the reply direction.
func (s state) next(seg segment, reply bool) state {
	opening := s == synSent || s == synSent2
	switch {
	case seg == rst:
		return closed
	case seg == syn:
		switch {
		case s == synSent2, s == synSent && reply:
			return synSent2
		case s == timeWait, !reply && (s == none || s == synSent || s == closed):
			return synSent
		case !reply:
			return ignored
		}
	case seg == synAck:
		switch {
		case s == synSent2, s == synSent && reply, s == synRecv && !reply:
			return synRecv
		case reply:
			return ignored
		}
	case seg == fin && !opening:
		switch s {
		case synRecv, established:
			return finWait
		case finWait, closeWait:
			return lastAck
		}
		return s
	case seg == ack && opening && reply:
		return ignored
	case seg == ack && !opening:
		switch {
		case s == none, s == synRecv && !reply:
			return established
		case s == finWait:
			return closeWait
		case s == lastAck:
			return timeWait
		}
		return s
	}
	return invalid
}

type tcp struct {
	state state
	// last is the last segment that was not invalid.
	last             segment
	lastReply        bool
	closing          bool // a FIN has been seen
	simultaneousOpen bool // both ends have sent a SYN
	// challenged is set after a SYN in LAST_ACK. The next ACK is then a challenge ACK (RFC 5961), and does not
	// acknowledge the FIN.
	challenged bool
}

func (t *tcp) update(seg segment, reply, replied bool) (Verdict, Timeout) {
	prev, next := t.state, t.state.next(seg, reply)
	answersSyn := t.last == syn && t.lastReply != reply
	if next == synSent && prev >= timeWait {
		if t.closing || (t.last == rst && t.lastReply == reply) {
			return Reopened, ""
		}
		next = ignored
	}
	switch {
	case next == invalid:
		return Invalid, ""
	case next == ignored && seg == synAck && answersSyn: // the ends have started a new connection
		next = synRecv
		t.closing = false
		t.challenged = false
	case next == ignored:
		t.last = seg
		t.lastReply = reply
		if seg == syn && !reply {
			t.challenged = prev == lastAck
		}
		return Valid, ""
	case next == timeWait && prev == lastAck && answersSyn && t.challenged:
		t.challenged = false
		return Valid, ""
	case next == synRecv && seg == ack && t.simultaneousOpen:
		next = established
	}
	t.state = next
	t.last = seg
	t.lastReply = reply
	t.closing = t.closing || next == finWait
	t.simultaneousOpen = t.simultaneousOpen || next == synSent2
	switch {
	case replied:
	case seg == rst:
		return Refused, ""
	case seg == syn && prev == synSent: // a retransmitted SYN does not refresh the entry
		return Valid, ""
	case next == established:
		return Valid, tcpUnacknowledged
	}
	return Valid, states[next].timeout
}
