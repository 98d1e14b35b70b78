package pipeline

import (
	"net/netip"

	of "towtank/datapath/openflow"
)

// OpenFlow cannot match the ports of a fragment, but a Service is matched by its port. Conntrack reassembles fragments,
// so the fragments of a committed connection are translated correctly. Only the first datagram of a connection needs
// the agent's help, and only on the userspace datapath, because the kernel continues with the reassembled packet:
//
//	fragments ──▶ ServiceLB ──▶ agent ──1──▶ stand-in: the datagram without data ──▶ ServiceLB ──▶ DNAT, commit, drop
//	                              └────2──▶ the fragments again ──▶ Zone: a known connection ──▶ endpoint
//
// Packets from the agent have regHandled set. If such a packet finds no endpoint either, it is dropped.

// BeginConnection returns the packet-out actions that open the connection of a fragmented UDP datagram to a Service.
// Flows cannot match the ports of a fragment, so the agent sends an empty datagram with the same addresses and ports,
// using these actions. The empty datagram creates the conntrack entry of the connection, and is then dropped.
func BeginConnection() []of.Action {
	return []of.Action{regHandled.Set(1), regStandIn.Set(1), of.Resubmit(TableRoot)}
}

// SendAgain returns the packet-out actions that re-inject a fragment after BeginConnection has created its conntrack
// entry.
func SendAgain() []of.Action { return []of.Action{regHandled.Set(1), of.Resubmit(TableRoot)} }

// Refuse returns the packet-out actions that send a TCP reset or an ICMP error back through the port on which the
// refused packet arrived. If that port is the tunnel, pass the sending node's address as peer, and otherwise the zero
// Addr. A node that encrypts must use RefuseOn.
func Refuse(peer netip.Addr) []of.Action {
	if !peer.IsValid() {
		return []of.Action{of.OutputInPort()}
	}
	return []of.Action{tunDst(peer).SetAddr(peer), of.OutputInPort()}
}

// FragmentsTo adds the flows that send IP fragments for the given address to the agent, which helps to open their
// connection. Call it for an address at which Services use only some ports.
//
// The host could reassemble and translate such fragments, but it does not always see them. They bypass the host if they
// come from a Pod whose Egress IP is on another node, or from another node by direct server return.
func (n *Node) FragmentsTo(l *List, a netip.Addr) {
	sources := []uint64{fromPod}
	if n.HasDSR() {
		sources = append(sources, fromTunnel)
	}
	for _, source := range sources {
		flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 145, terms(of.IPFamily(a.Is6()), of.DstAddr(a),
			of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)), regSource.Is(source), regHandled.Is(0),
			regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
	}
}

// DropUnopenedFragments adds the flow that drops a Pod's fragmented packet for the Service address and port f if no
// connection was opened for it, for example because the Pod is outside the source ranges. Call it for a node port, and
// for an address at which Services use only some ports. Without the flow, the fragments would leave for the machine
// that has the address.
func (n *Node) DropUnopenedFragments(l *List, proto uint8, f Frontend) {
	match := terms(regSource.Is(fromPod), regLB.Is(lbSelect))
	if f.OnlyStrict {
		match = append(match, regStrict.Is(1))
	}
	if f.NodePort {
		match = append(match, regNodePort.Is(1))
	} else {
		match = append(match, of.DstAddr(f.Addr))
	}
	const priority = 144 // below the flows that send fragments to the agent
	n.dropFirstFragments(l, Cookie(CookieAddress, f.Addr.String()), priority, f.Addr.Is6(), proto, f.Port, match)
}

// dropFirstFragments adds a flow to TableServiceLB that drops the first fragment of a new connection to the given port,
// if it also matches the terms in more. The other fragments are useless without the first, which is the only one whose
// port conntrack knows.
func (n *Node) dropFirstFragments(l *List, c uint64, priority uint16, v6 bool, proto uint8, port uint16,
	more []of.Term) {
	if !n.MarkInMAC { // the kernel's datapath has put the fragments together
		return
	}
	match := terms(of.IPFamily(v6), of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)),
		of.CTStateText("+new+trk"), of.CTNwProto.Is(uint64(proto)))
	if proto != of.ProtoSCTP { // the userspace datapath tracks no SCTP ports
		match = append(match, of.CTTpDst.Is(uint64(port)))
	}
	flow(l, c, TableServiceLB, priority, append(match, more...))
}

// addFragmentFlows adds the static flows for connections that begin with a fragment.
func (n *Node) addFragmentFlows(l *List, c uint64) {
	for _, v6 := range n.Cfg.Families() {
		// NodePorts have no address flow that would send a packet with an unknown port to the agent. The match omits
		// the protocol, because OpenFlow may see another protocol number in an IPv6 fragment.
		flow(l, c, TableServiceLB, 160, terms(of.IPFamily(v6),
			of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)),
			regNodePort.Is(1), regHandled.Is(0), regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
	}
	flow(l, c, TableEndpointDNAT, 220, terms(regNoEndpoint.Is(1), regHandled.Is(1)))
	flow(l, c, TableOutput, 220, terms(regStandIn.Is(1)))
}

// addDSRFragmentFlows adds the flows that send UDP fragments to the same node as the rest of their connection, for
// direct server return on the userspace datapath. A learned flow cannot do that, because it matches ports, and even
// conntrack's copy of the ports is 0 in all fragments but the first. So the chosen node is also written to an entry of
// zoneDSR, which only fragments read:
//
//	datagram  ──▶ learned flow, or pick ──▶ write the entry if it was picked ──▶ tunnel
//	fragments ──▶ read the entry ──▶ EndpointDNAT: does the node still serve? ──▶ tunnel
//	                   └──none, or no──▶ agent ──▶ stand-in: as a datagram, always writes the entry, dropped
func (n *Node) addDSRFragmentFlows(l *List, c uint64, v6 bool) {
	if !n.MarkInMAC { // the kernel's datapath has put the fragments together
		return
	}
	endpoint := regDestination(v6).All()
	label := of.CTLabel.Range(0, uint8(endpoint.Bits()-1))
	write := of.CT{Commit: true, Zone: zoneDSR(v6),
		Exec: []of.Action{of.Move(regService, of.CTMark.All()), of.Move(endpoint, label)}}
	udp := of.L4(v6, of.ProtoUDP)
	flow(l, c, TableDSR, 205, terms(udp, regDSRKnown.Is(0), regDSRZone.Is(0)), regDSRPicked.Set(1), regDSRZone.Set(1),
		of.Resubmit(TableDSR))
	flow(l, c, tableDSRCommit, 200, terms(udp, regDSRPicked.Is(1)), write)
	flow(l, c, TableDSR, 215, terms(udp, regDSRKnown.Is(1), regStandIn.Is(1)), write)

	fragment := func(more ...of.Term) []of.Term {
		return append(terms(of.IPFamily(v6), of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny))), more...)
	}
	flow(l, c, TableEndpointDNAT, 225,
		fragment(regNoEndpoint.Is(1), regSource.Is(fromGateway), regFromLocal.Is(0), regDSRZone.Is(0)),
		regDSRZone.Set(1), of.CT{Zone: zoneDSR(v6), Table: of.ToTable(TableDSR)})
	flow(l, c, TableDSR, 230, fragment(regNoEndpoint.Is(1)), of.Resubmit(TableEndpointDNAT))
}

// acceptDSRFragments adds the flows that send UDP fragments for the Service address f.Addr to the node that conntrack
// has recorded for their direct server return connection. The conntrack entries, in zoneDSR, are never flushed, and may
// be stale. So the flows use an entry only if it was written for this Service port, and the client is within f.Sources
// or that list is empty.
func (s *Service) acceptDSRFragments(l *List, c uint64, f *Frontend) {
	endpoint := regDestination(s.V6).All()
	label := of.CTLabel.Range(0, uint8(endpoint.Bits()-1))
	accept := func(source ...of.Term) {
		match := terms(of.IPFamily(s.V6), of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)),
			regNoEndpoint.Is(1), of.CTMark.Is(uint64(s.ClusterGroup)), of.DstAddr(f.Addr))
		flow(l, c, TableDSR, 235, append(match, source...), regService.Set(uint64(s.ClusterGroup)),
			of.Move(label, endpoint), regNoEndpoint.Set(0), setSelected, regDSR.Set(1), regDSRKnown.Set(1),
			of.Resubmit(TableEndpointDNAT))
	}
	if len(f.Sources) == 0 {
		accept()
	}
	for _, p := range f.Sources {
		accept(of.Src(p))
	}
}
