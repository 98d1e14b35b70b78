package datapath

import "net/netip"

// OpenConnection is an entry of the kernel's conntrack for a TCP or UDP connection that has not ended.
type OpenConnection struct {
	ConntrackEntry
	// Replied is set once the server has sent a packet, and Closing once either end has sent a FIN.
	Replied, Closing bool
	// Seconds is how long the entry lives without a packet.
	Seconds uint32
}

// KernelConnections is the seam by which connections move between nodes. It covers all zones, so with the kernel
// datapath it covers the switch too. Calls return at once; done is called later, as an event of the caller's loop.
type KernelConnections interface {
	// OpenConnections lists the entries.
	OpenConnections(done func([]OpenConnection, error))
	// RestoreConnections creates entries. Those of TCP count as replied, and accept any sequence number. Only their
	// sources may be translated. Each replaces the entries that have one of its tuples. Calls may overtake each other.
	RestoreConnections(list []OpenConnection, done func(error))
}

// NATUsage is how much the host's source translation is used.
type NATUsage struct {
	// Connections counts the entries that are translated to each address. One that has ended still takes up its port.
	Connections map[netip.Addr]int
	// Clashes is conntrack's counter insert_failed. A packet is dropped and counted there if no source port is free.
	Clashes uint64
}
