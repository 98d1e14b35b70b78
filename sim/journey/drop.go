package journey

import "reflect"

// Drop describes the part of a node or Pod that has dropped a packet.
type Drop struct {
	Stage Stage
	// Table is the OpenFlow table of the last flow that the packet has matched, if Stage is AtFlow.
	Table uint8
	// Node is the node on which the packet was dropped, and InPod is set if that happened inside one of its Pods.
	Node  string
	InPod bool
	// Typed is set if a command of the scenario has created, changed or removed the responsible object.
	Typed bool
}

// Stage is a kind of object that can drop a packet.
type Stage int

// The values of Stage. The zero value means that the packet was not dropped.
const (
	AtFlow        Stage = iota + 1
	AtRule              // an iptables rule, or the policy of a chain
	AtRoute             // a route that discards packets, or the lack of any route
	AtForwarding        // the host does not forward
	AtSourceCheck       // rp_filter, or a martian source address
	AtLink              // the link is down, or leads nowhere
	AtNeighbour         // a permanent neighbour entry has a MAC address that no machine has
)

// Ending describes how a journey has ended, without names and addresses. Endings are comparable.
type Ending struct {
	// Event is the type of Journey.End.
	Event reflect.Type
	Stage Stage
	Table uint8
	InPod bool
}

// Ending returns the description of how the last packet has ended.
func (j *Journey) Ending() Ending {
	return Ending{Event: reflect.TypeOf(j.End), Stage: j.Drop.Stage, Table: j.Drop.Table, InPod: j.Drop.InPod}
}
