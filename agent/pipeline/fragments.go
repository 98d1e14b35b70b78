package pipeline

import (
	"net/netip"

	of "towtank/datapath/openflow"
)

// In OpenFlow no fragment has ports, and a Service is found by its port. Conntrack puts fragments together, so all of a
// connection is known by what was committed for it. Only how it begins needs help, on the userspace datapath; the
// kernel's goes on with whole packets:
//
//	fragments ──▶ ServiceLB ──▶ agent ──1──▶ stand-in: the datagram without data ──▶ ServiceLB ──▶ DNAT, commit, dropped
//	                              └────2──▶ the fragments again ──▶ Zone: a known connection ──▶ endpoint
//
// What the agent sends has regHandled set: if it finds no Service either, it ends there.

// BeginConnection is how the agent sends a datagram that stands in for a fragmented one: a connection begins, and
// nobody gets it.
func BeginConnection() []of.Action {
	return []of.Action{regHandled.Set(1), regStandIn.Set(1), of.Resubmit(TableRoot)}
}

// SendAgain is how the agent sends a fragment for which the connection has begun.
func SendAgain() []of.Action { return []of.Action{regHandled.Set(1), of.Resubmit(TableRoot)} }

// Refuse is how the agent sends a refusal: to where the packet came from, which is the other end of a tunnel if peer is
// valid. A node that encrypts needs RefuseOn.
func Refuse(peer netip.Addr) []of.Action {
	if !peer.IsValid() {
		return []of.Action{of.OutputInPort()}
	}
	return []of.Action{tunDst(peer).SetAddr(peer), of.OutputInPort()}
}

// FragmentsTo adds the flow that has the agent look at fragments from Pods to an address of which Services have some
// ports only. The host would put them together and translate them, but not those of a Pod with an Egress elsewhere,
// nor those that another node sends here for direct server return.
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

// addFragmentFlows adds the flows for fragments of connections that begin.
func (n *Node) addFragmentFlows(l *List, c uint64) {
	for _, v6 := range n.Cfg.Families() {
		// A node port has no address of its own that would send to the agent what finds no port. The protocol is left
		// out: in OpenFlow that of an IPv6 fragment is another one.
		flow(l, c, TableServiceLB, 160, terms(of.IPFamily(v6),
			of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)),
			regNodePort.Is(1), regHandled.Is(0), regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
	}
	flow(l, c, TableEndpointDNAT, 220, terms(regNoEndpoint.Is(1), regHandled.Is(1)))
	flow(l, c, TableOutput, 220, terms(regStandIn.Is(1)))
}

// addDSRFragmentFlows adds the flows that send fragments to the node of their exchange, by direct server return. A learned
// flow cannot, as it matches ports: even conntrack's copy of them is 0 in all fragments but the first. So the node that
// is picked for a UDP exchange is also written to an entry in a zone of its own, which only fragments read:
//
//	datagram  ──▶ learned flow, or pick ──▶ write the entry if it was picked ──▶ tunnel
//	fragments ──▶ read the entry ──▶ EndpointDNAT: is that node still one? ──▶ tunnel
//	                   └──none, or no──▶ agent ──▶ stand-in: as a datagram, always writes the entry, dropped
func (n *Node) addDSRFragmentFlows(l *List, c uint64, v6 bool) {
	if !n.MarkInMAC { // the kernel's datapath has put them together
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

// acceptDSRFragments adds the flows that accept such an entry for one address. Nothing flushes the entries, so one counts
// only while its Service still has the address and still admits the client.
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
