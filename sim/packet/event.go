package packet

import (
	"fmt"
	"net/netip"

	"towtank/datapath/openflow"
)

// Event describes what happened to a packet in one step of a trace (a TraceStep). Programs should switch on the event's
// type instead of parsing the step's text. The implementations are the types in this file, and netpol.Drop for a
// connection that policies denied. All of them are comparable.
type Event interface {
	// String returns the text of the step.
	String() string
}

// Matched is the trace event for a packet that matched an OpenFlow flow.
type Matched struct{ Flow *openflow.Flow }

func (e Matched) String() string { return e.Flow.String() }

// Missed is the trace event for a packet that matched no flow of an OpenFlow table.
type Missed struct{}

func (Missed) String() string { return "miss" }

// FlowDropped means that a flow without actions dropped the packet. An earlier step of the trace names that flow.
type FlowDropped struct{}

func (FlowDropped) String() string { return "actions=drop" }

// NoOutput means that a switch sent the packet nowhere, although no flow dropped it.
type NoOutput struct{}

func (NoOutput) String() string { return "no action sent the packet anywhere" }

// SwitchDown means that the packet reached a switch that is not running.
type SwitchDown struct{}

func (SwitchDown) String() string { return "Open vSwitch is down" }

// Unreported means that a switch did not send the packet to the agent, its OpenFlow controller, because of a rate
// limit. Meter is the ID of the meter whose rate was exceeded, and Table is the OpenFlow table of the flow that used
// the meter.
type Unreported struct {
	Table uint8
	Meter uint32
}

func (e Unreported) String() string {
	return fmt.Sprintf("controller: meter %d: over the rate", e.Meter)
}

// Switched means that the OpenFlow action NORMAL sent a frame to a port. A flooded frame causes one such event for each
// port.
type Switched struct{ Port, Frame string }

func (e Switched) String() string { return "output NORMAL to port " + e.Port + ": " + e.Frame }

// Translated means that NAT changed the packet's addresses or ports. The string describes the change.
type Translated string

func (e Translated) String() string { return string(e) }

// Tunnelled means that the packet entered a tunnel. The string is the address of the tunnel's remote end.
type Tunnelled string

func (e Tunnelled) String() string { return "to " + string(e) }

// Delivered means that a host passed the packet to its sockets.
type Delivered struct {
	Packet string
	// Outer is set if the packet contains another one.
	Outer bool
}

func (e Delivered) String() string { return "delivered: " + e.Packet }

// OtherMAC means that a link ignored a frame that was addressed to another MAC address. Frame is the frame's
// destination address, and Link is the link's own address.
type OtherMAC struct{ Frame, Link MAC }

func (e OtherMAC) String() string { return fmt.Sprintf("frame for %s, not for %s", e.Frame, e.Link) }

// NoLink means that a frame was sent to a link that does not exist.
type NoLink struct{}

func (NoLink) String() string { return "no such link" }

// NoVLANLink means that a host received a tagged frame, and has no link for its VLAN.
type NoVLANLink struct{ VLAN uint16 }

func (e NoVLANLink) String() string { return fmt.Sprintf("no link for VLAN %d", e.VLAN) }

// NoListener means that a host answered a TCP packet with a reset. Either no process listens on the port, or the packet
// belongs to no known connection.
type NoListener struct{ Port uint16 }

func (e NoListener) String() string { return fmt.Sprintf("tcp port %d: refused with RST", e.Port) }

// OverMTU means that a packet that must not be fragmented exceeds the MTU of its outgoing link or route.
type OverMTU struct {
	Bytes, MTU int
	Link       string
}

func (e OverMTU) String() string {
	return fmt.Sprintf("packet of %d bytes, MTU of %s is %d", e.Bytes, e.Link, e.MTU)
}

// Partitioned means that the frame was lost because of a network partition between two machines.
type Partitioned struct{ From, To string }

func (Partitioned) String() string { return "partition" }

// PoweredOff means that the machine to which a frame was sent is off.
type PoweredOff struct{ Machine string }

func (e PoweredOff) String() string { return e.Machine + " has no power" }

// Filtered means that an iptables rule has dropped or rejected the packet.
type Filtered struct {
	// Rule is the rule as iptables-save prints it, and Chain the name of its chain.
	Rule, Chain string
	// Blocklist is set if the rule does not belong to the agent, and matches on a source or destination address.
	Blocklist bool
	// ForwardedFrom is the source address that the rule saw, if the packet was at the filter table's FORWARD hook.
	ForwardedFrom netip.Addr
}

func (e Filtered) String() string { return e.Rule }

// ConntrackFull means that the kernel's conntrack table has no room for a new connection.
type ConntrackFull struct{}

func (ConntrackFull) String() string { return "nf_conntrack: table full, dropping packet" }

// Metered means that the packet exceeded the rate limit of an OpenFlow meter.
type Metered struct{ Meter openflow.Meter }

func (e Metered) String() string { return fmt.Sprintf("meter %d: over the rate", e.Meter.ID) }

// FrameLost means that a lossy link between two machines has dropped the frame.
type FrameLost struct{ From, To string }

func (FrameLost) String() string { return "lost" }

// NoNeighbour means that a host queued the packet until it learns the MAC address of the next hop, Addr.
type NoNeighbour struct{ Addr netip.Addr }

func (e NoNeighbour) String() string { return "no neighbour has replied for " + e.Addr.String() }

// Solicited means that a host has sent an ARP request or a neighbour solicitation for Addr on the device Link. Again is
// set if an earlier request is still unanswered.
type Solicited struct {
	Addr  netip.Addr
	Link  string
	Again bool
}

func (e Solicited) String() string {
	if e.Again {
		return e.Addr.String() + " dev " + e.Link + " INCOMPLETE: asking again"
	}
	return e.Addr.String() + " dev " + e.Link + ": asking"
}

// NoTunnelNeighbour means that a userspace switch dropped a tunnel packet because it did not know the MAC address of
// the next hop, Addr. The switch sends a request for that address.
type NoTunnelNeighbour struct{ Addr netip.Addr }

func (e NoTunnelNeighbour) String() string {
	return "no tunnel neighbour for " + e.Addr.String() + ": the packet is lost, the neighbour is asked for"
}

// Observed is a step of a packet trace that was taken on a real switch rather than in the simulator. The string is the
// step's text. Unlike a simulated step, it does not identify the policy that denied a packet.
type Observed string

func (e Observed) String() string { return string(e) }

// StepOf returns a TraceStep for the event e, with e.String() as its text.
func StepOf(node, where string, e Event, drop bool) TraceStep {
	return TraceStep{Node: node, Where: where, Text: e.String(), Event: e, Drop: drop}
}
