package datapath

import "net/netip"

// Features is what a switch found out about itself when it was connected.
type Features struct {
	// Datapath is "netdev" (userspace; pkt_mark does not survive the gateway tap, so the source MAC
	// carries it) or "system" (kernel; pkt_mark is the skb mark).
	Datapath string
	// NoTunnels says why nothing leaves by a tunnel, "" if it does.
	NoTunnels string
	// KeepsPorts is set if a connection must not be committed with a NAT that may change nothing, such as nat(src), which
	// gives it another port only if its own is taken. Open vSwitch before 3.3 ends in userspace with a failed assertion
	// when such a connection is over, and its ports are used again before conntrack was swept.
	KeepsPorts bool
	// Recirculates is set if the kernel's flows must match the result of conntrack for every packet. Linux before 5.11
	// does not translate a TCP packet outside the window, and network cards offload only such flows.
	Recirculates bool
}

// Tuple selects conntrack entries of a zone: those whose original direction goes to Frontend and
// whose reply direction comes from Backend. A zero Backend selects every backend.
type Tuple struct {
	Zone uint16
	// Proto is the IP protocol number. ICMP selects nothing in Open vSwitch, which compares identifier, type and code,
	// too. 0 selects all: on the host only, as Open vSwitch 3.1 crashes in userspace when it has flushed Pods like
	// that.
	Proto    uint8
	Frontend netip.AddrPort
	Backend  netip.AddrPort
	// Source, if set, limits the selection to entries whose original source address it is.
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

// Switch is the seam to Open vSwitch: OpenFlow and OVSDB of one bridge. Calls return at once; done
// is called later, as an event of the caller's loop, exactly once.
type Switch interface {
	// Features returns what was found out when the switch was connected.
	Features() Features
	// Apply runs one stage of a Change. The results are in the order of ops. A bundle is atomic: if
	// one op is refused, the others are Skipped.
	Apply(stage Stage, ops []Op, done func([]OpResult))
	// Dump returns the objects that carry our mark (cookie, external_ids), less learned flows.
	Dump(done func([]Object, error))
	// FlushConntrack deletes the entries that a tuple selects.
	FlushConntrack(tuples []Tuple, done func(error))
	// DumpConntrack returns the entries of the given zones.
	DumpConntrack(zones []uint16, done func([]ConntrackEntry, error))
	// ResolveTunnel has the tunnel neighbours of the peers known ahead of the first packet.
	ResolveTunnel(peers []netip.Addr, done func(error))
}

// Announcement is a gratuitous ARP or an unsolicited neighbour advertisement for IP, sent out of Link.
type Announcement struct {
	IP   netip.Addr
	Link string
}

// Host is the seam to the node's kernel network. Calls return at once; done is called later, as an
// event of the caller's loop, exactly once.
type Host interface {
	// Apply runs one host stage of a Change. The results are in the order of ops.
	Apply(stage Stage, ops []Op, done func([]OpResult))
	// Dump returns the objects that carry our mark (route and address protocol, chain and set names,
	// link aliases).
	Dump(done func([]Object, error))
	// Announce tells the neighbours of a link where an address is now.
	Announce(a []Announcement, done func(error))
	// FlushConntrack deletes the entries of the kernel's conntrack that a tuple selects (zone 0).
	FlushConntrack(tuples []Tuple, done func(error))
	// DumpConntrack returns the entries of the kernel's conntrack (zone 0).
	DumpConntrack(done func([]ConntrackEntry, error))
	// Check compares what cannot be dumped (the container side of a link) with the object, and
	// returns what differs.
	Check(o Object, done func(error))
}

// PortEvent says that a port of the bridge appeared, changed or went.
type PortEvent struct {
	Name   string
	OFPort uint32 // 0 if the port is gone or has no number yet
	Up     bool
}

// AddressEvent says that an address appeared on or went from the node.
type AddressEvent struct {
	Addr    netip.Addr
	Link    string
	Present bool
}

// LocalRoutesEvent says which destinations the node takes for its own though no link has such an address: those of the
// routes of type local that somebody put into the table local.
type LocalRoutesEvent struct{ Dsts []netip.Prefix }

// LinkEvent says that a link appeared, changed state or went.
type LinkEvent struct {
	Name    string
	Up      bool
	Present bool
}

// GoneEvent says that an object of the host went, or that something else is in its place: a route, a policy rule, a
// neighbour, a netfilter rule, forwarding, rp_filter. Links and addresses have their own events. Without a name it may
// be any of the kind; without a kind, any object.
type GoneEvent struct{ Key Key }

// DisconnectEvent says that the connection to the switch was lost (Connected false) or is back; what
// is on the switch is then not known.
type DisconnectEvent struct {
	Connected bool
	// Restarted is set if the switch lost its flows, groups, meters and conntrack.
	Restarted bool
}
