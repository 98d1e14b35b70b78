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
	return []of.Action{regHandled.Set(1), regOpener.Set(1), of.Resubmit(TableRoot)}
}

// SendAgain is how the agent sends a fragment for which the connection has begun.
func SendAgain() []of.Action { return []of.Action{regHandled.Set(1), of.Resubmit(TableRoot)} }

// Refuse is how the agent sends a refusal: to where the packet came from, which is the other end of a tunnel if peer is
// valid.
func Refuse(peer netip.Addr) []of.Action {
	if !peer.IsValid() {
		return []of.Action{of.OutputInPort()}
	}
	return []of.Action{tunDst(peer).SetAddr(peer), of.OutputInPort()}
}

// FragmentsTo adds the flow that has the agent look at fragments from Pods to an address of which Services have some
// ports only. The host would put them together and translate them, but not those of a Pod with an Egress elsewhere.
func (n *Node) FragmentsTo(l *List, a netip.Addr) {
	flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 145, terms(of.IPFamily(a.Is6()), of.DstAddr(a),
		of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)), regSource.Is(fromPod), regHandled.Is(0),
		regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
}

// fragments adds the flows for fragments of connections that begin.
func (n *Node) fragments(l *List, c uint64) {
	for _, v6 := range n.Cfg.Families() {
		// A node port has no address of its own that would send to the agent what finds no port. The protocol is left
		// out: in OpenFlow that of an IPv6 fragment is another one.
		flow(l, c, TableServiceLB, 160, terms(of.IPFamily(v6),
			of.IPFrag.IsMasked(of.Num(of.FragAny), of.Num(of.FragAny)),
			regNodePort.Is(1), regHandled.Is(0), regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
	}
	flow(l, c, TableEndpointDNAT, 220, terms(regNoEndpoint.Is(1), regHandled.Is(1)))
	flow(l, c, TableOutput, 220, terms(regOpener.Is(1)))
}
