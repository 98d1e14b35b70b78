package pipeline

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"towtank/agent/policies/dns"
	of "towtank/datapath/openflow"
	"towtank/lib/checksum"
)

// To confirm a DNS answer that came over TCP, the agent connects to the resolver from the Pod's address, so that
// policies and the resolver treat it like the Pod. The Pod can neither read that connection nor write to it:
//
//	agent ──▶ ct: to the endpoint that has answered ──▶ 40 ──▶ resolver ──▶ 61 Commit ──▶ only to the agent
//	Pod ──from the same ports──▶ 20 UnSNAT: dropped

// FirstAgentPort and AgentPorts are the start and the size of the range of source ports that the agent uses for DNS
// queries from a Pod's address. Linux never assigns them to clients, and IANA has reserved all but the first.
const FirstAgentPort, AgentPorts = 224, 16

// IsAgentPort reports whether port is in the range that is reserved for the agent's DNS queries from a Pod's address.
func IsAgentPort(port uint16) bool { return port-FirstAgentPort < AgentPorts }

func matchAgentPort(f of.Field) of.Term {
	return f.IsMasked(of.Num(FirstAgentPort), of.Num(0xffff&^(AgentPorts-1)))
}

// reserveAgentPorts adds the flows that drop a Pod's TCP packets from the source ports that are reserved for the
// agent's DNS queries (see FirstAgentPort). The flows match every destination, because the Pod can reach a resolver's
// endpoint directly or through any Service. They also drop all of the Pod's TCP fragments, because flows cannot match
// the ports of a fragment.
func reserveAgentPorts(l *List, c uint64, pod netip.Addr) {
	for _, reserved := range []of.Term{matchAgentPort(of.TCPSrc), anyFragment} {
		flow(l, c, TableUnSNAT, 210,
			terms(of.L4(pod.Is6(), of.ProtoTCP), regSource.Is(fromPod), of.SrcAddr(pod), reserved))
	}
}

// divertReplies adds the flow that sends DNS replies from the resolver r to the agent instead of to the Pod, if they
// answer the agent's own queries. The agent sends these queries from the Pod's address, with reserved source ports (see
// FirstAgentPort).
func divertReplies(l *List, c uint64, r Resolver, toAgent of.Action, pod netip.Addr) {
	port := of.TCPDst
	if r.Proto == of.ProtoUDP {
		port = of.UDPDst
	}
	flow(l, c, TableCommit, 242, r.matchDNSReplies(of.DstAddr(pod), matchAgentPort(port)), toAgent)
}

// Route describes the path from a Pod to the resolver endpoint that has answered the Pod's DNS query.
type Route struct {
	// Port and MAC are the Pod's OpenFlow port number and MAC address.
	Port          uint32
	MAC           of.MAC
	Pod, Resolver netip.Addr
	// Endpoint is the actual sender of the answer. It differs from Resolver if Resolver is a Service address. It is
	// invalid if the switch has not recorded the sender, and its port is 0 if the answer was a fragment.
	Endpoint netip.AddrPort
}

// AsPod returns the actions and the frame of a packet-out by which the agent sends the TCP segment s to a DNS resolver
// in a Pod's name. The segment goes from the Pod address r.Pod to the resolver endpoint r.Endpoint. Policies check the
// connection as if it were the Pod's. A denied connection may leave a conntrack entry, but the Pod cannot use that
// entry (see reserveAgentPorts).
func (n *Node) AsPod(r Route, s dns.Segment) (actions []of.Action, frame []byte) {
	ct := of.CT{Zone: zoneMain(r.Pod.Is6()), Table: of.ToTable(TableL3Forwarding), NAT: of.StoredNAT()}
	if r.Endpoint.Addr() != r.Resolver {
		ct.Commit = true
		ct.NAT = of.DNAT(r.Endpoint.Addr(), r.Endpoint.Port())
		ct.Exec = markService
	}
	actions = []of.Action{regSource.Set(fromPod), regFromLocal.Set(1), setRouted, ct}
	return actions, buildFrame(r.MAC, n.GWMAC, s.Packet(r.Pod, r.Resolver))
}

// QueryAsPod returns the actions and the frame of a packet-out that sends a DNS query over UDP from the Pod's address
// and the given source port. The packet passes through the whole pipeline, like a query from the Pod itself.
func (n *Node) QueryAsPod(r Route, port uint16, query []byte) (actions []of.Action, frame []byte) {
	p := dns.Datagram(netip.AddrPortFrom(r.Pod, port), r.Resolver, query)
	return []of.Action{of.Resubmit(TableRoot)}, buildFrame(r.MAC, n.GWMAC, p)
}

// buildFrame returns an Ethernet frame between the given MAC addresses that carries the packet p as unfragmented IPv4
// or IPv6.
func buildFrame(from, to of.MAC, p dns.Packet) []byte {
	const hops, dontFragment = 64, 0x40
	be, addresses := binary.BigEndian, slices.Concat(p.From.AsSlice(), p.To.AsSlice())
	ethType := uint16(of.EthTypeIPv6)
	ip := append([]byte{0x60, 0, 0, 0, 0, 0, p.Proto, hops}, addresses...)
	be.PutUint16(ip[4:], uint16(len(p.Data)))
	if p.From.Is4() {
		ethType = of.EthTypeIPv4
		ip = append([]byte{0x45, 0, 0, 0, 0, 0, dontFragment, 0, hops, p.Proto, 0, 0}, addresses...)
		be.PutUint16(ip[2:], uint16(len(ip)+len(p.Data)))
		be.PutUint16(ip[10:], checksum.Sum(0).Add(ip).Fold())
	}
	return slices.Concat(to[:], from[:], be.AppendUint16(nil, ethType), ip, p.Data)
}
