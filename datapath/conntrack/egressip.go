package conntrack

import (
	"net/netip"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// EgressIP says that connections leave the cluster with an address that the node holds: those of its own Pods, and
// those of other nodes' Pods, which this node does not know. The kernel would go on to use the address when it is gone.
type EgressIP struct {
	IP netip.Addr
	// EndsTCP is set if no handover replaces the entries of TCP when the address returns. Such an entry has missed the
	// data in between, so the kernel would call the connection's packets invalid.
	EndsTCP bool
}

// Kind returns datapath.KindConntrack.
func (e *EgressIP) Kind() datapath.Kind { return datapath.KindConntrack }

// Key names the address.
func (e *EgressIP) Key() datapath.Key {
	return datapath.Key{Kind: datapath.KindConntrack, Name: "as=" + e.IP.String()}
}

// String returns as=ADDRESS.
func (e *EgressIP) String() string { return e.Key().Name }

// Zone returns 0: the kernel translates what leaves the cluster.
func (e *EgressIP) Zone() uint16 { return 0 }

// MadeByFlows returns true: without the mark that a flow sets, nothing new leaves with the address.
func (e *EgressIP) MadeByFlows() bool { return true }

// Outdated selects nothing: nothing left with the address before.
func (e *EgressIP) Outdated(datapath.Object) []datapath.Tuple { return nil }

// Ended selects what leaves with the address.
func (e *EgressIP) Ended() (tuples []datapath.Tuple) {
	for _, proto := range connectionlessProtocols(e.IP) {
		tuples = append(tuples, datapath.Tuple{Proto: proto, As: e.IP})
	}
	if e.EndsTCP {
		tuples = append(tuples, datapath.Tuple{Proto: openflow.ProtoTCP, As: e.IP})
	}
	return tuples
}

// Allows returns true: who may leave with the address is said by the objects of the Pods.
func (e *EgressIP) Allows(datapath.ConntrackEntry) bool { return true }

// connectionlessProtocols returns the protocols of an address's family whose connections have no end that conntrack could see.
func connectionlessProtocols(a netip.Addr) []uint8 {
	icmp := openflow.ProtoICMP
	if a.Is6() {
		icmp = openflow.ProtoICMPv6
	}
	return []uint8{openflow.ProtoUDP, openflow.ProtoSCTP, icmp}
}
