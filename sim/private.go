package sim

import (
	"towtank/lib/private"
	"towtank/sim/belief"
	"towtank/sim/packet"
)

// The scenario runner and the invariant checks reach these parts with private.Of.
type (
	worldPart  = private.Part[privateWorld]
	nodePart   = private.Part[privateNode]
	streamPart = private.Part[privateStream]
	toldPart   = private.Part[privateTold]
	branchPart = private.Part[privateBranch]
)

// privateWorld has the methods of a World that are not for users.
type privateWorld struct{ world *World }

// privateNode has the methods of a Node that are not for users.
type privateNode struct{ node *Node }

// privateStream has the fields of a Stream that are not for users.
type privateStream struct {
	// Loss and LossTrace describe a packet that a stream with a single connection has lost. LossTrace is nil unless the
	// stream has lost two packets in a row.
	Loss      Result
	LossTrace []packet.TraceStep
	// Worst has the worst result at each moment at which the stream has sent. Unlike Stream.Beats, it does not depend on
	// which endpoint a connection went to, because it has a loss for as long as any endpoint fails.
	Worst []worstResult
	// OnOutage, if set, is called whenever a loss follows a reply in Worst. It may send packets only inside World.Peek.
	OnOutage func()
	// Node, if set, makes the stream send extra probes only after writes by this node's agent, not by any agent.
	Node *Node
}

// worstResult is an element of privateStream.Worst.
type worstResult struct {
	Result
	// Partly is set if the connection was lost, but one to another endpoint would have got a reply.
	Partly bool
}

// privateTold has the fields of Told that are not for users.
type privateTold struct {
	// PeerLists says which Namespaces Told.Peers covers. Told.Peers is a new map whenever PeerLists changes.
	PeerLists *belief.PeerLists
}

// privateBranch has the fields of a Branch that are not for users.
type privateBranch struct {
	// Chosen is set if a switch has chosen a bucket for the connection, even if there was only one. It is not set if
	// session affinity has decided instead.
	Chosen bool
}
