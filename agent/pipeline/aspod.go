package pipeline

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"towtank/agent/internal/dns"
	of "towtank/datapath/openflow"
	"towtank/internal/ground/checksum"
)

// To confirm an answer over TCP, the agent connects to the resolver from the Pod's address, so that policies and the
// resolver treat it like the Pod. The Pod can neither read that connection nor write to it:
//
//	agent ──▶ ct: to the endpoint that has answered ──▶ 40 ──▶ resolver ──▶ 61 Commit ──▶ only to the agent
//	Pod ──from the same ports──▶ 20 UnSNAT: dropped

// The source ports of those connections. Linux gives them to no client, and IANA has reserved all but the first.
const FirstAgentPort, AgentPorts = 224, 16

// IsAgentPort reports whether a port is one of them.
func IsAgentPort(port uint16) bool { return port-FirstAgentPort < AgentPorts }

func matchAgentPort(f of.Field) of.Term {
	return f.IsMasked(of.Num(FirstAgentPort), of.Num(0xffff&^(AgentPorts-1)))
}

// reserveAgentPorts adds the flows that keep a Pod from sending from those ports. They match every destination, because
// the Pod can reach a resolver's endpoint directly or through any Service, and every fragment, which shows no ports.
func reserveAgentPorts(l *List, c uint64, pod netip.Addr) {
	for _, reserved := range []of.Term{matchAgentPort(of.TCPSrc), anyFragment} {
		flow(l, c, TableUnSNAT, 210,
			terms(of.L4(pod.Is6(), of.ProtoTCP), regSource.Is(fromPod), of.SrcAddr(pod), reserved))
	}
}

// divertReplies adds the flow by which only the agent gets a resolver's packets for those ports.
func divertReplies(l *List, c uint64, r Resolver, toAgent of.Action, pod netip.Addr) {
	port := of.TCPDst
	if r.Proto == of.ProtoUDP {
		port = of.UDPDst
	}
	flow(l, c, TableCommit, 242, r.matchDNSReplies(of.DstAddr(pod), matchAgentPort(port)), toAgent)
}

// Route is the way from a Pod to the endpoint of a resolver that has answered it.
type Route struct {
	// Port and MAC are those of the Pod.
	Port          uint32
	MAC           of.MAC
	Pod, Resolver netip.Addr
	// Endpoint is the resolver itself, unless that is a Service. It is invalid if the switch has not noted it, and has
	// no port for a fragment.
	Endpoint netip.AddrPort
}

// AsPod returns the packet-out that sends a segment along a route. Policies judge the connection as if it were the
// Pod's. One that they deny may leave an entry in conntrack, which is of no use to the Pod.
func (n *Node) AsPod(r Route, s dns.Segment) (actions []of.Action, frame []byte) {
	ct := of.CT{Zone: zoneMain(r.Pod.Is6()), Table: of.ToTable(TableL3Forwarding), NAT: of.StoredNAT()}
	if r.Endpoint.Addr() != r.Resolver {
		ct.Commit, ct.NAT, ct.Exec = true, of.DNAT(r.Endpoint.Addr(), r.Endpoint.Port()), markService
	}
	actions = []of.Action{regSource.Set(fromPod), regFromLocal.Set(1), setRouted, ct}
	return actions, buildFrame(r.MAC, n.GWMAC, s.Packet(r.Pod, r.Resolver))
}

// QueryAsPod returns the packet-out that sends a query over UDP. It takes the same way as one of the Pod's own.
func (n *Node) QueryAsPod(r Route, port uint16, query []byte) (actions []of.Action, frame []byte) {
	p := dns.Datagram(netip.AddrPortFrom(r.Pod, port), r.Resolver, query)
	return []of.Action{of.Resubmit(TableRoot)}, buildFrame(r.MAC, n.GWMAC, p)
}

// buildFrame returns the Ethernet frame of a packet that is no fragment.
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
