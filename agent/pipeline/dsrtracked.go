package pipeline

import (
	"hash/fnv"
	"slices"

	of "towtank/datapath/openflow"
)

// On the kernel datapath, a learned flow would cost three upcalls for every TCP connection with direct server return.
// So conntrack records the chosen node instead, in a separate zone. Linux treats a one-way connection as invalid only
// if it has committed the SYN. The second packet therefore creates the entry, as for a connection in mid-stream.
//
//	20 ──ct(zoneDSR)──▶ 24 DSRConnection ──it names a node──▶ 36 DSR ──▶ tunnel
//	                        └──▶ 21 … 33 ──▶ 34: pick by slot ──▶ 35 ──▶ 36 DSR ──▶ 38 DSRCommit, unless it is a SYN
//
// Both packets must pick the same node, which dp_hash does not guarantee, and a group that hashes fields needs a
// megaflow for each connection. So some bits of the client's port select a slot, and each slot has a flow.

// maxSlottedEndpoints is the largest number of endpoints for which direct server return picks a node by flows that
// match bits of the client's port (see addDSRSlotFlows). That many endpoints already need 4,096 flows, so for more
// endpoints an OpenFlow group picks the node.
const maxSlottedEndpoints = 400

// ctHasNode is the ct_mark bit that is set in a conntrack entry of zoneDSR if the entry's ct_label identifies the node
// that serves the connection.
var ctHasNode = of.CTMark.Range(0, 0)

// addDSRConntrackFlows adds the flows that read and write the conntrack entries of zoneDSR. These entries record which
// node serves each TCP connection with direct server return.
func (n *Node) addDSRConntrackFlows(l *List, c uint64, v6 bool) {
	tcp := of.L4(v6, of.ProtoTCP)
	endpoint := regDestination(v6).All()
	label := of.CTLabel.Range(0, uint8(endpoint.Bits()-1))
	write := func(exec ...of.Action) of.Action { return of.CT{Commit: true, Zone: zoneDSR(v6), Exec: exec} }
	unknown := of.Resubmit(TableZone)

	// A SYN that has an entry reuses the port of an earlier connection, so the entry is stale.
	flow(l, c, tableDSRConnection, 210, terms(tcp, ctHasNode.Is(1), tcpSYN.Is(1)), write(ctHasNode.Set(0)), unknown)
	flow(l, c, tableDSRConnection, 200, terms(tcp, ctHasNode.Is(1)), of.Move(label, endpoint), regDSRKnown.Set(1),
		of.Resubmit(TableDSR))
	flow(l, c, tableDSRConnection, 0, terms(tcp), unknown)
	// The recorded node has left the cluster.
	flow(l, c, TableDSR, 1, terms(tcp, regLB.Is(0)), regDSRKnown.Set(0), unknown)

	// This flow shadows the flows with learn actions. They stay installed, because removing them would delete the flows
	// that were learned under an earlier release.
	flow(l, c, TableDSR, 201, terms(tcp, regDSRKnown.Is(0)), regDSRKnown.Set(1), regDSRPicked.Set(1),
		of.Resubmit(TableDSR))
	flow(l, c, tableDSRCommit, 200, terms(tcp, regDSRPicked.Is(1), tcpSYN.Is(0)),
		write(ctHasNode.Set(1), of.Move(endpoint, label)))
}

// addDSRLookupFlows adds the flows that look up a direct server return connection in the conntrack zone zoneDSR, to
// find its node. The parameter base matches the Service address and port. The flows are in two tables, because the
// ports of fragments are visible only after the main conntrack zone has reassembled them.
func (s *Service) addDSRLookupFlows(l *List, c uint64, base []of.Term) {
	match := append(terms(regSource.Is(fromGateway), regFromLocal.Is(0), regDSRZone.Is(0)), base...)
	for _, table := range []uint8{TableUnSNAT, TableState} {
		flow(l, c, table, 206, match, regDSRZone.Set(1),
			of.CT{Zone: zoneDSR(s.V6), Table: of.ToTable(tableDSRConnection)})
	}
}

// hasSlots reports whether direct server return picks the node by flows that match bits of the client's port (see
// addDSRSlotFlows), instead of by an OpenFlow group.
func (s *Service) hasSlots() bool {
	return s.tracksDSR && !s.ByClient && len(s.Cluster) > 0 && len(s.Cluster) <= maxSlottedEndpoints
}

// addDSRSlotFlows adds the flows that pick the node for direct server return by some bits of the client's source port,
// with one flow for each value of these bits. The caller passes the endpoints of ClusterGroup. The flows ignore the
// lowest bit of the port, because Linux gives even ports to clients.
func (s *Service) addDSRSlotFlows(l *List, c uint64, endpoints []endpoint) {
	const minSlots = 64
	count := max(slotCount(len(endpoints)), minSlots)
	if len(endpoints) == 1 {
		count = 1
	}
	match := terms(of.L4(s.V6, s.Proto), regService.Is(uint64(s.ClusterGroup)), regDSR.Is(1))
	for slot, i := range assignSlots(s.Cluster, count) {
		port := of.TCPSrc.IsMasked(of.Num(uint64(slot)<<1), of.Num(uint64(count-1)<<1))
		flow(l, c, tableServicePart, 210, append(slices.Clip(match), port), s.pickNodeActions(i, endpoints)...)
	}
}

// assignSlots builds a Maglev hash table with numSlots slots, and returns the index of the backend for each slot.
// numSlots must be a power of two. The backends take turns, each with its own order of preference. So their shares
// differ by at most one slot, and most slots keep their backend when another backend is added.
func assignSlots(backends []Backend, numSlots int) []int {
	type preference struct{ next, step int }
	preferences := make([]preference, len(backends))
	for i, b := range backends {
		h := fnv.New64a()
		_, _ = h.Write([]byte(b.String()))
		sum := h.Sum64() * 0x9e3779b97f4a7c15 // spreads the last bytes, in which addresses differ, to the high bits
		preferences[i] = preference{int(sum>>48) % numSlots, int(sum>>32&0xffff) | 1}
	}
	owners := slices.Repeat([]int{-1}, numSlots)
	for turn := range numSlots {
		i := turn % len(backends)
		w := &preferences[i]
		for owners[w.next] >= 0 {
			w.next = (w.next + w.step) % numSlots
		}
		owners[w.next] = i
	}
	return owners
}
