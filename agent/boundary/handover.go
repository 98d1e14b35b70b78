package boundary

import "net/netip"

// HandoverStep is the type of a Handover message. The numbers are sent between agents and must not change.
type HandoverStep uint8

// The types of Handover messages, which agents exchange to keep connections alive when Egress IPs move to another node.
// The new holder is the node that takes the addresses over, and the old holder is the node that had them. The new
// holder sends AskAll, AskRest, AskPods and Wake.
const (
	// AskAll requests all connections of the addresses from the old holder.
	AskAll HandoverStep = 1 + iota
	// AskRest requests the connections that have changed since AskAll.
	AskRest
	// AskPods requests the connections of the receiving node's own Pods. It is used if the old holder is unavailable.
	AskPods
	// Answer is the reply to a request, and carries the connections.
	Answer
	// Wake makes the receiver probe the connections that it sent in reply to AskPods.
	Wake
	// Forget makes a holder flush the connections of Pods that have stopped using its addresses. Each entry of
	// Connections selects them by the addresses in Pod and As. TCP connections are flushed only if the entry's Proto is
	// TCP. The holder replies with an Answer.
	Forget
)

// MaxHandoverConnections is the maximum number of connections in one Handover message. It equals the default size of
// the conntrack table on a large node.
const MaxHandoverConnections = 1 << 18

// Handover is a message between two agents. It transfers the conntrack entries of Egress IPs when the addresses move to
// another node. A received Handover is passed to the agent's loop as an event.
type Handover struct {
	Step HandoverStep
	// From is the sender. ID is random, and the same in all messages about one move.
	From        string
	ID          uint32
	IPs         []netip.Addr
	Connections []EgressConnection
	// Attempt numbers the requests of a move, from 1, and an Answer repeats the number. It is 0 in the Answer to a
	// Forget.
	Attempt uint32
	// Part is the index of this message within its Answer, from 0, and Parts is the number of messages.
	Part, Parts int
}

// EgressConnection is a TCP or UDP connection that uses an Egress IP. The field Pod is its source and Server its
// destination. The field As is the Egress IP and port to which the source is translated.
type EgressConnection struct {
	Proto           uint8
	Pod, Server, As netip.AddrPort
	// Replied is set once the server has sent a packet, and Closing once either end has sent a FIN. Seconds is the
	// remaining idle timeout of the conntrack entry.
	Replied, Closing bool
	Seconds          uint32
}
