// Package journey records the path of a request and its reply in the simulator, and where the last packet ended. Unlike
// a trace, a Journey is always recorded, so the invariants can find the cause of any loss.
package journey

import (
	"fmt"
	"net/netip"
	"time"

	"towtank/datapath/openflow"
	"towtank/sim/packet"
)

// Journey is the path of a request and of its reply.
type Journey struct {
	// Start is the machine of the client: an external host, or the node of a Pod.
	Start string
	Hops  []Hop
	// Translations lists the destination NATs that were applied to the request, in order.
	Translations []Translation
	// FirstTunnel is the first node whose switch has sent a packet into a tunnel, even if the packet never left it.
	FirstTunnel string
	// Meters lists the bandwidth meters that the request was charged to, including one that dropped it.
	Meters []Meter
	// End is the reason why the last packet went no further. It is nil if the packet ended in a host's routes, rules or
	// sockets.
	End packet.Event
	// Drop says which part of a node or Pod has dropped the last packet. Unlike End, it ignores a rejection that
	// travels back to the client. It is the zero value if no such part has dropped the packet.
	Drop Drop
	// Diversion is set if a rule from a command of the scenario has changed the destination of a packet, or has hidden
	// the packet from conntrack.
	Diversion Drop
}

// Meter is a meter in the switch of the named node.
type Meter struct {
	Node string
	openflow.Meter
}

// Hop is a frame that one machine has sent to the MAC address of another.
type Hop struct {
	From, To string
	// Dst is the destination address of the frame's outermost IP packet.
	Dst netip.Addr
	// Card is the source MAC address of the frame.
	Card          packet.MAC
	Tunnel, Reply bool
	// Lost is set if the frame did not arrive. Journey.End says why.
	Lost bool
	// CachedFor is how long a userspace switch has used this MAC address for Dst. It is 0 if a kernel chose the
	// address.
	CachedFor time.Duration
}

// Translation is one rewrite of a request's destination (DNAT).
type Translation struct {
	// Node is the node in whose switch the destination first appeared. It is empty if no switch saw it.
	Node string
	To   netip.AddrPort
	// AtStart is set if the request had not left the machine of the client yet.
	AtStart bool
}

// At returns the name of the last machine that a packet of the journey reached.
func (j *Journey) At() string {
	for i := len(j.Hops) - 1; i >= 0; i-- {
		if !j.Hops[i].Lost {
			return j.Hops[i].To
		}
	}
	return j.Start
}

// Endpoint returns the request's destination after the last DNAT. It is invalid if there was no DNAT.
func (j *Journey) Endpoint() netip.AddrPort {
	if len(j.Translations) == 0 {
		return netip.AddrPort{}
	}
	return j.Translations[len(j.Translations)-1].To
}

// EndedInSwitch reports whether the journey's last packet ended inside Open vSwitch. That is the case if the switch
// output the packet to no port, or if a rate limit kept the packet from reaching the agent.
func (j *Journey) EndedInSwitch() bool {
	switch j.End.(type) {
	case packet.NoOutput, packet.Unreported:
		return true
	}
	return false
}

// AwaitedNeighbour returns the IP address that could not be resolved to a MAC address, if that is why the last packet
// was lost. Otherwise the result is invalid.
func (j *Journey) AwaitedNeighbour() netip.Addr {
	switch e := j.End.(type) {
	case packet.NoNeighbour:
		return e.Addr
	case packet.NoTunnelNeighbour:
		return e.Addr
	}
	return netip.Addr{}
}

// String describes the path and its end, as in "n1 > n2, ended on n2: Open vSwitch is down".
func (j *Journey) String() string {
	text := j.Start
	for _, h := range j.Hops {
		text += " > " + h.To
	}
	if to := j.Endpoint(); to.IsValid() {
		text += ", endpoint " + to.String()
	}
	if j.End == nil {
		return fmt.Sprintf("%s, ended on %s outside the switch", text, j.At())
	}
	return fmt.Sprintf("%s, ended on %s: %s", text, j.At(), j.End)
}
