package conntrack

import (
	"net/netip"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// EgressIP declares that this node holds an Egress IP. Local Pods use the address, and so do Pods of other nodes, which
// this node does not know. Deleting the object flushes their connections, because the kernel would keep translating
// them to the address after it is removed.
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

// Zone returns 0, because the host translates the traffic that leaves the cluster.
func (e *EgressIP) Zone() uint16 { return 0 }

// MadeByFlows returns true, because a new connection gets the address only if a flow marks it.
func (e *EgressIP) MadeByFlows() bool { return true }

// Outdated selects nothing, because adding the address makes no connection stale.
func (e *EgressIP) Outdated(datapath.Object) []datapath.Tuple { return nil }

// Ended selects the UDP, SCTP and ICMP connections whose source is translated to the address, and with EndsTCP also the
// TCP connections.
func (e *EgressIP) Ended() (tuples []datapath.Tuple) {
	for _, proto := range connectionlessProtocols(e.IP) {
		tuples = append(tuples, datapath.Tuple{Proto: proto, As: e.IP})
	}
	if e.EndsTCP {
		tuples = append(tuples, datapath.Tuple{Proto: openflow.ProtoTCP, As: e.IP})
	}
	return tuples
}

// Allows always returns true. The Source objects of the Pods decide which connections may use the address.
func (e *EgressIP) Allows(datapath.ConntrackEntry) bool { return true }

// connectionlessProtocols returns the protocols for which conntrack cannot see the end of a connection: UDP, SCTP, and
// the ICMP of a's IP family.
func connectionlessProtocols(a netip.Addr) []uint8 {
	icmp := openflow.ProtoICMP
	if a.Is6() {
		icmp = openflow.ProtoICMPv6
	}
	return []uint8{openflow.ProtoUDP, openflow.ProtoSCTP, icmp}
}
