package boundary

import "net/netip"

// HandoverStep is the type of a Handover. The numbers are a stored format.
type HandoverStep uint8

// The steps. The new holder of some Egress IPs sends all but Answer and Forget.
const (
	// AskAll asks the old holder for the connections of the addresses.
	AskAll HandoverStep = 1 + iota
	// AskRest asks it for what has changed since.
	AskRest
	// AskPods asks a node for the connections of its own Pods, because the old holder cannot be asked.
	AskPods
	// Answer has the connections.
	Answer
	// Wake has a node test the connections with which it has answered AskPods.
	Wake
	// Forget has a holder flush the connections of Pods that have stopped using its addresses. Each of Connections
	// selects them by the addresses of Pod and As. TCP is flushed only if that is its Proto. The holder sends an
	// Answer.
	Forget
)

// MaxHandoverConnections is how many connections one Handover carries at most. It equals the default size of conntrack
// on a large node.
const MaxHandoverConnections = 1 << 18

// Handover is a message between two agents about the connections of Egress IPs that move. It is also the event by which
// such a message arrives.
type Handover struct {
	Step HandoverStep
	// From is the sender. ID is random, and the same in all messages about one move.
	From        string
	ID          uint32
	IPs         []netip.Addr
	Connections []EgressConnection
	// Attempt numbers the requests of a move, from 1, and an Answer repeats the number. It is 0 in the messages of
	// agents before version 0.5, which send and expect an answer in one piece.
	Attempt uint32
	// Part numbers the messages of an Answer from 0, and Parts is how many there are.
	Part, Parts int
}

// EgressConnection is a TCP or UDP connection from a Pod to a server, which knows the Pod by the address As.
type EgressConnection struct {
	Proto           uint8
	Pod, Server, As netip.AddrPort
	// These are as in datapath.OpenConnection.
	Replied, Closing bool
	Seconds          uint32
}
