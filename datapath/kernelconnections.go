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

// KernelConnections reads and creates kernel conntrack entries, so that connections can move between nodes. It covers
// all conntrack zones. With the kernel datapath, these include the zones of Open vSwitch. Each method returns at once,
// and its callback done runs later on the caller's event loop.
type KernelConnections interface {
	// OpenConnections lists the entries of all open TCP and UDP connections.
	// If snatIPs is not empty, it may leave out the entries whose source is not translated to one of them, which is
	// much cheaper.
	OpenConnections(snatIPs []netip.Addr, done func([]OpenConnection, error))
	// RestoreConnections creates a conntrack entry for each connection in list. TCP entries are marked as replied, and
	// accept any sequence number. Only source NAT is supported. A new entry replaces existing entries that share one of
	// its tuples. Concurrent calls may complete in any order.
	RestoreConnections(list []OpenConnection, done func(error))
}

// NATUsage holds statistics about the host's source NAT.
type NATUsage struct {
	// Connections counts the conntrack entries by translated source address. It includes closed connections, because
	// their entries still occupy a port.
	Connections map[netip.Addr]int
	// Clashes is conntrack's counter insert_failed. A packet is dropped and counted there if no source port is free.
	Clashes uint64
}
