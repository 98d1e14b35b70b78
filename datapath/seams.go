package datapath

import (
	"net/netip"
	"slices"
)

// Features describes the capabilities of a switch, as detected when the agent connected to it.
type Features struct {
	// Datapath is "netdev" (userspace; pkt_mark does not survive the gateway tap, so the source MAC
	// carries it) or "system" (kernel; pkt_mark is the skb mark).
	Datapath string `json:"Datapath"`
	// NoTunnels is the reason why the switch cannot send tunnel traffic, or "" if it can.
	NoTunnels string `json:"NoTunnels"`
	// KeepsPorts is set if a connection must not be committed with a NAT action that may change nothing, such as
	// nat(src), which changes the source port only on a collision. Before 3.3, the userspace datapath of Open vSwitch
	// crashes with a failed assertion if such a connection ends and its ports are reused before conntrack is swept.
	KeepsPorts bool `json:"KeepsPorts"`
	// Recirculates is set if the kernel's flows must match the result of conntrack for every packet. Linux before 5.11
	// does not translate a TCP packet outside the window, and network cards offload only such flows.
	Recirculates bool `json:"Recirculates"`
}

// Tuple selects entries in one conntrack zone. An entry is selected if its original destination is Frontend and its
// reply source is Backend. A zero Frontend or Backend matches every address.
type Tuple struct {
	Zone uint16
	// Proto is the IP protocol number. ICMP selects nothing in Open vSwitch, which also compares identifier, type and
	// code. 0 selects all protocols. Use 0 only on the host, because the userspace datapath of Open vSwitch 3.1 crashes
	// after a Pod's entries are flushed that way.
	Proto    uint8
	Frontend netip.AddrPort
	Backend  netip.AddrPort
	// Source, if set, selects only the entries with this original source address.
	Source netip.Addr
	// As, if set, limits the selection to entries whose source is translated to it.
	As netip.Addr
}

// ConntrackEntry is one entry of a conntrack zone.
type ConntrackEntry struct {
	Zone               uint16
	Proto              uint8
	OrigSrc, OrigDst   netip.AddrPort
	ReplySrc, ReplyDst netip.AddrPort
	Mark               uint32
}

// Switch is the agent's interface to one Open vSwitch bridge, through OpenFlow and OVSDB. A method with a callback done
// returns at once. The callback runs later on the caller's event loop, exactly once.
type Switch interface {
	// Features returns the capabilities that were detected when the switch was connected.
	Features() Features
	// Apply runs one stage of a Change. The results are in the order of ops. A bundle is atomic: if
	// one op is refused, the others are Skipped.
	Apply(stage Stage, ops []Op, done func([]OpResult))
	// Dump returns Towtank's flows and ports, all groups and meters, and the flows that Antrea left. It omits learned
	// flows.
	Dump(done func([]Object, error))
	// FlushConntrack deletes the entries that a tuple selects.
	FlushConntrack(tuples []Tuple, done func(error))
	// DumpConntrack returns the entries of the given zones.
	DumpConntrack(zones []uint16, done func([]ConntrackEntry, error))
	// ResolveTunnel gives the switch the next-hop MAC addresses of tunnel peers, before the first packet needs them.
	ResolveTunnel(peers []netip.Addr, done func(error))
}

// Announcement is a gratuitous ARP or an unsolicited neighbour advertisement for IP, sent out of Link.
type Announcement struct {
	IP   netip.Addr
	Link string
}

// Host is the agent's interface to the node's kernel network stack. Each method returns at once. Its callback done runs
// later on the caller's event loop, exactly once.
type Host interface {
	// Apply runs one host stage of a Change. The results are in the order of ops.
	Apply(stage Stage, ops []Op, done func([]OpResult))
	// Dump returns the objects that carry our mark (route and address protocol, chain and set names,
	// link aliases).
	Dump(done func([]Object, error))
	// Announce sends a gratuitous ARP or an unsolicited neighbour advertisement for each of the announcements.
	Announce(announcements []Announcement, done func(error))
	// FlushConntrack deletes the entries of the kernel's conntrack that a tuple selects (zone 0).
	FlushConntrack(tuples []Tuple, done func(error))
	// DumpConntrack returns the entries of the kernel's conntrack (zone 0).
	DumpConntrack(done func([]ConntrackEntry, error))
	// Check verifies that the object o is on the node. For a link, it also verifies the container's side, which Dump
	// cannot see. The callback receives an error that describes any difference.
	Check(o Object, done func(error))
}

// PortEvent reports that a port of the bridge was added, changed or removed.
type PortEvent struct {
	Name   string `json:"Name"`
	OFPort uint32 `json:"OFPort"` // 0 if the port is gone or has no number yet
	Up     bool   `json:"Up"`
}

// AddressEvent reports that an IP address was added to or removed from the node.
type AddressEvent struct {
	Addr    netip.Addr `json:"Addr"`
	Link    string     `json:"Link"`
	Present bool       `json:"Present"`
}

// LocalRoutesEvent lists the destinations that the node treats as local although no link has such an address. These
// destinations come from routes of type local that were added to the routing table "local".
type LocalRoutesEvent struct{ Dsts []netip.Prefix }

// NetworksEvent describes the networks that other software has attached the node to. It replaces the previous event.
type NetworksEvent struct {
	// Subnets is sorted by link and prefix.
	Subnets []LinkSubnet `json:"subnets,omitempty"`
	// DefaultRoutes has the routes of the main table first, and each table's routes by ascending metric.
	DefaultRoutes []DefaultRoute `json:"defaultRoutes,omitempty"`
	// Routes has the static routes of the links that have a default route, sorted by link and destination.
	Routes []LinkRoute `json:"routes,omitempty"`
}

// LinkSubnet is a subnet in which a link has an address.
type LinkSubnet struct {
	Link   string       `json:"link"`
	Prefix netip.Prefix `json:"prefix"`
}

// DefaultRoute is a route to all addresses of one IP family. Router is invalid if the route has no next hop.
type DefaultRoute struct {
	Link   string     `json:"link"`
	IPv6   bool       `json:"ipv6,omitempty"`
	Router netip.Addr `json:"router,omitzero"`
}

// LinkRoute is a route through one link, other than a default route or the route to a subnet of that link.
type LinkRoute struct {
	Link string       `json:"link"`
	Dst  netip.Prefix `json:"dst"`
	// Router is invalid if Dst is on the link. Onlink is set if Router is on the link although no route says so.
	Router netip.Addr `json:"router,omitzero"`
	Onlink bool       `json:"onlink,omitempty"`
}

// Equal reports whether both events describe the same networks.
func (e NetworksEvent) Equal(other NetworksEvent) bool {
	return slices.Equal(e.Subnets, other.Subnets) && slices.Equal(e.DefaultRoutes, other.DefaultRoutes) &&
		slices.Equal(e.Routes, other.Routes)
}

// LinkEvent reports that a link was added, changed its state or was removed.
type LinkEvent struct {
	Name    string `json:"Name"`
	Up      bool   `json:"Up"`
	Present bool   `json:"Present"`
}

// GoneEvent reports that a host object was deleted or replaced: a route, a policy rule, a neighbour, a netfilter rule,
// or the sysctl for forwarding or rp_filter. Links and addresses have their own events. An empty Key.Name means any
// object of the kind, and an empty Key.Kind means any object.
type GoneEvent struct{ Key Key }

// DisconnectEvent reports that the connection to the switch was lost (Connected is false) or restored. In both cases
// the state of the switch is unknown.
type DisconnectEvent struct {
	Connected bool
	// Restarted is set if the switch lost its flows, groups, meters and conntrack.
	Restarted bool
}
