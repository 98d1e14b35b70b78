package pipeline

import of "towtank/datapath/openflow"

// On the kernel datapath, a learned flow would cost three upcalls for every TCP connection with direct server return.
// So conntrack records the chosen node instead, in a separate zone. Linux treats a one-way connection as invalid only
// if it has committed the SYN. The second packet therefore creates the entry, as for a connection in mid-stream.
//
//	20 ──ct(zoneDSR)──▶ 24 DSRConnection ──it names a node──▶ 36 DSR ──▶ tunnel
//	                        └──▶ 21 … 33 ──▶ 34: pick by slot ──▶ 35 ──▶ 36 DSR ──▶ 38 DSRCommit, unless it is a SYN
//
// Both packets must pick the same node; dsrslots.go describes how.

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
	// A connection that this node translates itself gets an entry too, which names no node. Otherwise Linux would
	// allocate an entry for each of its packets, and drop the packet if the table is full.
	flow(l, c, tableDSRConnection, 100, terms(tcp, tcpSYN.Is(0)), write(), unknown)
	flow(l, c, tableDSRConnection, 0, terms(tcp), unknown)
	// The recorded node has left the cluster.
	flow(l, c, TableDSR, 1, terms(tcp, regLB.Is(0)), regDSRKnown.Set(0), unknown)

	// Other protocols learn a flow here. TCP only notes that it has picked, for the commit.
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
