package conntrack

import (
	"net/netip"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// EgressIP is a datapath.Connections object that declares that this node holds an Egress IP. Deleting the object
// flushes connections that use the address (see Ended). Without that flush, the kernel would keep translating them to
// the address after it is removed. These connections may come from Pods of other nodes, which this node does not know.
type EgressIP struct {
	IP netip.Addr
	// EndsTCP makes Ended select TCP entries too. It is set if no handover replaces them when the address returns to
	// this node. Such an entry has missed the data in between, so the kernel would treat the connection's packets as
	// invalid.
	EndsTCP bool
}

// Kind returns datapath.KindConntrack.
func (e *EgressIP) Kind() datapath.Kind { return datapath.KindConntrack }

// Key identifies e by its address.
func (e *EgressIP) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindConntrack, Name: "as=" + e.IP.String()}
}

// String returns as=ADDRESS.
func (e *EgressIP) String() string { return e.Key().Name }

// Zone returns the host's conntrack zone, 0, because the host translates the traffic that leaves the cluster.
func (e *EgressIP) Zone() uint16 { return 0 }

// MadeByFlows returns true: OpenFlow flows alone decide which conntrack entries are created, because a new connection
// is translated to the Egress IP only if a flow marks it.
func (e *EgressIP) MadeByFlows() bool { return true }

// Outdated returns no tuples to flush, because adding an Egress IP makes no connection stale.
func (e *EgressIP) Outdated(datapath.Object) []datapath.Tuple { return nil }

// Ended returns the conntrack tuples to flush when the object is deleted. They select the UDP, SCTP and ICMP
// connections whose source is translated to the Egress IP. If EndsTCP is set, they also select such TCP connections.
func (e *EgressIP) Ended() (tuples []datapath.Tuple) {
	for _, proto := range connectionlessProtocols(e.IP) {
		tuples = append(tuples, datapath.Tuple{Proto: proto, As: e.IP})
	}
	if e.EndsTCP {
		tuples = append(tuples, datapath.Tuple{Proto: openflow.ProtoTCP, As: e.IP})
	}
	return tuples
}

// Allows returns true for every conntrack entry. The Source object of each Pod decides which connections may use the
// Egress IP.
func (e *EgressIP) Allows(datapath.ConntrackEntry) bool { return true }

// connectionlessProtocols returns the protocols for which conntrack cannot see the end of a connection: UDP, SCTP and
// ICMP. For an IPv6 address, it returns ICMPv6 instead of ICMP.
func connectionlessProtocols(a netip.Addr) []uint8 {
	icmp := openflow.ProtoICMP
	if a.Is6() {
		icmp = openflow.ProtoICMPv6
	}
	return []uint8{openflow.ProtoUDP, openflow.ProtoSCTP, icmp}
}
