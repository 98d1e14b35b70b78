package pipeline

import (
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
)

// When a load-balancer address moves, or Open vSwitch restarts, the first node no longer knows which node has an open
// TCP connection. If the endpoints have changed, it picks a wrong node. So the nodes with endpoints form a ring, and a
// node forwards to the next one every packet without SYN that its conntrack does not know:
//
//	client ──▶ n1 ──▶ n2 (no entry) ──▶ n3 (no entry) ──▶ n4 (has the connection) ──▶ Pod
//
// The first node of the ring writes a hash of its name into the source MAC address. If the packet returns there, no
// node has the connection, and the packet goes to an endpoint like a new connection. While nodes disagree about the
// ring, the TTL ends a loop.

// Search is this node's position in the ring of nodes that have endpoints of a Service port. With direct server return,
// a TCP packet of an unknown connection travels along the ring to find the node that has the connection.
type Search struct {
	// Next is the tunnel address of the next node. It is invalid if there is no ring.
	Next netip.Addr
	// Member is set if this node is itself in the ring, so that a packet can return to it.
	Member bool
	// Down has the Pod CIDRs of nodes that are down. The agent leaves it empty, and calls Node.PeerDown once for all
	// Services instead.
	Down []netip.Prefix
}

// searchMACPrefix is the first two bytes of the source MAC address of a packet that is passed from node to node to find
// its direct server return connection (see Search). The other bytes encode the regSource with which the search began,
// and a hash of the name of the node that began it.
const searchMACPrefix = 0x0e_02

func (n *Node) searchOriginMAC(source byte) of.MAC {
	mac := localMAC(searchMACPrefix>>8, "search/"+n.Cfg.NodeName)
	mac[1] = searchMACPrefix & 0xff
	mac[2] = mac[2]&^3 | source
	return mac
}

var matchSearchMAC = of.EthSrc.IsMasked(of.Num(searchMACPrefix<<32), of.Num(0xffff<<32))

// addSearchStaticFlows adds the Service-independent flows that pass a TCP packet from node to node, to find the node
// that has its direct server return connection (see Search). The flows tunnel the packet to the next node, and end the
// search when the packet returns to the node that began it.
func (n *Node) addSearchStaticFlows(l *List, c uint64, v6 bool) {
	tcp := of.L4(v6, of.ProtoTCP)
	for source, output := range []of.Action{fromTunnel: of.OutputInPort(), fromGateway: of.Output(n.TUN)} {
		if output == nil {
			continue
		}
		flow(l, c, tableDSRSearch, 200, terms(tcp, regSource.Is(uint64(source))),
			withEncryptionMark(n.Cfg, 1, of.DecTTL(), of.EthDst.SetMAC(VirtualMAC), output)...)
		own := of.EthSrc.IsMAC(n.searchOriginMAC(byte(source)))
		flow(l, c, TableServiceLB, 218, terms(tcp, regSource.Is(fromTunnel), regSearched.Is(0), own),
			regSearched.Set(1), regSource.Set(uint64(source)), of.Resubmit(TableServiceLB))
	}
}

// addSearchFlows adds the flows that search for the node that has an open direct server return connection (see Search).
// If this node's conntrack does not know a TCP packet without SYN, the flows pass the packet to the node s.Next. They
// apply to packets from a tunnel, and to packets from outside the cluster that this node has not tunnelled to another
// node. The parameter base matches the Service address and port. These flows are omitted if s.Next is invalid.
//
// Further flows pick a new node for connections that were sent to a node in s.Down.
func (n *Node) addSearchFlows(l *List, c uint64, s Search, base []of.Term) {
	for _, pods := range s.Down {
		addPickAgainFlows(l, c, pods, base)
	}
	if !s.Next.IsValid() {
		return
	}
	unknown := func(more ...of.Term) []of.Term {
		return slices.Concat(base, terms(tcpSYN.Is(0), regSearched.Is(0)), more)
	}
	pass := []of.Action{tunDst(s.Next).SetAddr(s.Next), of.Goto(tableDSRSearch)}
	if s.Next.Is6() { // OVS would prefer the IPv4 tunnel destination with which the packet arrived
		pass = slices.Insert(pass, 0, of.TunDst.SetAddr(netip.IPv4Unspecified()))
	}
	begin := func(source byte) []of.Action {
		from := n.GWMAC // the next node is then the first of the ring
		if s.Member {
			from = n.searchOriginMAC(source)
		}
		return append([]of.Action{of.EthSrc.SetMAC(from)}, pass...)
	}
	tunnelled := terms(regSource.Is(fromTunnel), regLB.Is(lbSelect))
	flow(l, c, TableState, 205, append(terms(ctInvalid, regSource.Is(fromTunnel)), base...), of.Goto(TablePreRouting))
	flow(l, c, TableServiceLB, 217, unknown(append(tunnelled, matchSearchMAC)...), pass...)
	flow(l, c, TableServiceLB, 216, unknown(tunnelled...), begin(fromTunnel)...)
	flow(l, c, TableEndpointDNAT, 203, unknown(regSource.Is(fromGateway), regFromLocal.Is(0), regLB.Is(lbSelected)),
		begin(fromGateway)...)
}

// PeerDown adds the flows that steer TCP connections with direct server return away from a node that is down, and whose
// Pod CIDR is pods. The flows apply to all Services, because a node may only have passed a connection on to another
// node (see Search), and keeps doing so after its last endpoint has left.
func (n *Node) PeerDown(l *List, unit string, pods netip.Prefix) {
	addPickAgainFlows(l, Cookie(CookieNode, unit), pods, terms(of.L4(pods.Addr().Is6(), of.ProtoTCP)))
}

// addPickAgainFlows adds the flows that pick another node for the connections that match base, if the node with the Pod
// CIDR pods is recorded for them. The record would never expire while the client retransmits.
//
// One flow is for records in conntrack, and the other for learned flows. Neither matches a node that has just been
// picked, so a packet does not loop if it gets the same node again.
func addPickAgainFlows(l *List, c uint64, pods netip.Prefix, base []of.Term) {
	recorded := append(terms(regDSRKnown.Is(1), regDestination(pods.Addr().Is6()).IsPrefix(pods)), base...)
	flow(l, c, TableDSR, 213, append(slices.Clip(recorded), regLB.Is(0)), regDSRKnown.Set(0), of.Resubmit(TableZone))
	flow(l, c, TableEndpointDNAT, 207, append(slices.Clip(recorded), regDSR.Is(1)),
		regDSR.Set(0), regDSRKnown.Set(0), regLB.Set(lbSelect), of.Resubmit(TableServiceLB))
}
