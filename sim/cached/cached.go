// Package cached has the trace events for state that earlier packets have left: conntrack entries, learned flows and
// neighbour entries. Such state can send a packet where the current Kubernetes objects would not. All types implement
// packet.Event.
package cached

import (
	"fmt"
	"net/netip"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// Connection means that the packet matched a conntrack entry of an earlier packet. The string describes the entry.
type Connection string

func (e Connection) String() string { return "existing entry: " + string(e) }

// Flow means that the packet matched a flow that an earlier packet has added with a learn action.
type Flow struct{ Flow *openflow.Flow }

func (e Flow) String() string {
	return fmt.Sprintf("learned from an earlier packet, in table %d: %s", e.Flow.Table(), e.Flow.Match())
}

// Neighbour means that the packet's destination MAC address came from a dynamic neighbour entry.
type Neighbour struct {
	Addr netip.Addr
	MAC  packet.MAC
	// Stale says why the entry is wrong. The sender cannot know that, so the simulated world fills it in.
	Stale string
}

func (e Neighbour) String() string {
	if e.Stale == "" {
		return fmt.Sprintf("%s is at %s", e.Addr, e.MAC)
	}
	return fmt.Sprintf("stale entry: %s is at %s, but %s", e.Addr, e.MAC, e.Stale)
}
