package pipeline

import (
	"net/netip"
	"slices"

	"towtank/datapath/modes"
	of "towtank/datapath/openflow"
)

// In direct server return (DSR), a client outside the cluster connects to a load-balancer or external address at one
// node, and the endpoint is on another. The first node translates nothing: it tunnels the packet unchanged to the
// endpoint's node, which picks one of its own endpoints and replies to the client directly.
//
//	client ──▶ n1 (picks a node) ──tunnel, to the address dialled──▶ n2 (picks an endpoint) ──▶ Pod
//	   ▲                                                              │
//	   └──────────────── answer, from the address dialled ────────────┘
//
// The first node sees only one direction, so the main zone does not track the connection and treats every packet as
// new. A learned flow for the five-tuple keeps the packets going to the same node. It expires after dsrIdleSeconds
// without traffic. For TCP in the kernel, a conntrack entry replaces it (dsrtracked.go). dsrsearch.go describes how a
// TCP connection recovers if that record is lost.
//
// The first node does not know which endpoint has the connection. The address in its learned flows only identifies a
// node, by that node's Pod CIDR, so the flows stay valid when the Pod with that address is deleted.
//
// As with NAT, an open TCP connection keeps its node as long as the learned flow exists, even if the Service's
// endpoints or traffic policy change. UDP moves to another node when its node no longer has a serving endpoint.
//
// Linux treats a FIN or RST as invalid if it has no entry for the connection. Such packets follow the same path as the
// others as far as the tunnel, but are never translated.
//
// Endpoints that are not behind a tunnel (on a node's host network, outside the cluster, or without encapsulation) get
// the usual NAT.

// dsrIdleSeconds is the idle timeout of the learned flow that records which node serves a direct server return
// connection.
const dsrIdleSeconds = 300

// HasDSR reports whether the node needs the flows for direct server return. That is the case if it has a tunnel, and
// either the setting loadBalancerMode or a Service's annotation selects direct server return.
func (n *Node) HasDSR() bool {
	if !n.Cfg.HasTunnel() {
		return false
	}
	return n.Cfg.LoadBalancerMode == modes.LoadBalancerDSR || (n.view != nil && n.view.AnyDirect())
}

// addDSRLearning adds the flows that learn which node serves each direct server return connection to the Service
// address and port f. The terms in base match the packets for that address and port.
//
// The switch deletes the learned flows when the address is removed. For protocols other than TCP, it also deletes them
// when the traffic policy or the source ranges change.
func (s *Service) addDSRLearning(l *List, c uint64, base []of.Term, f *Frontend) {
	if s.Proto == of.ProtoTCP {
		flow(l, c, TableState, 205, append(terms(ctInvalid, regSource.Is(fromGateway), regFromLocal.Is(0)), base...),
			of.Goto(TablePreRouting))
	}
	if s.tracksDSR {
		s.addDSRLookupFlows(l, c, base)
		return
	}
	eth := uint64(of.EthTypeIPv4)
	src := of.IPSrc
	dst := of.IPDst
	if s.V6 {
		eth = uint64(of.EthTypeIPv6)
		src = of.IPv6Src
		dst = of.IPv6Dst
	}
	specs := []of.LearnSpec{
		of.LearnMatchValue(of.EthType.All(), eth),
		of.LearnMatchValue(of.IPProto.All(), uint64(s.Proto)),
		of.LearnMatchValue(regSource, fromGateway),
		of.LearnMatch(src),
		of.LearnMatch(dst),
		of.LearnMatch(of.SrcPortField(s.Proto)),
		of.LearnMatch(of.DstPortField(s.Proto)),
		of.LearnLoadFrom(regPort, regPort),
		of.LearnLoadFrom(s.regEndpoint().All(), s.regEndpoint().All()),
		of.LearnLoadFrom(regService, regService),
		of.LearnLoad(regLB, lbSelected),
		of.LearnLoad(regRouted, 1),
		of.LearnLoad(regExternal, 1),
		of.LearnLoad(regDSR, 1),
		of.LearnLoad(regDSRKnown, 1),
	}
	cookieKey := *f
	if s.Proto == of.ProtoTCP {
		specs = append(specs, of.LearnMatchValue(tcpSYN, 0))
		cookieKey.Local, cookieKey.Sources = false, nil // these apply only to new connections
	}
	// Any change to this flow, even by an upgrade of the agent, deletes the learned flows of open connections.
	flow(l, c, TableDSR, 200, append(terms(regDSRKnown.Is(0)), base...),
		of.Learn{
			Table: TableAffinity, Priority: 210, IdleTimeout: dsrIdleSeconds, Cookie: s.learnCookie("dsr", &cookieKey),
			DeleteLearned: true, Specs: specs,
		},
		regDSRKnown.Set(1), of.Resubmit(TableDSR))
}

var (
	tcpSYN    = of.TCPFlags.Range(1, 1)
	ctInvalid = of.CTStateText("+inv+trk")
)

// addDSREntryFlows adds the flows that load-balance clients outside the cluster for a Service address with direct
// server return. For a packet from the gateway, the flows pick the endpoint's node. For a packet from the tunnel,
// another node has done that already, so they pick a local endpoint.
//
// The parameter match selects the packets for the Service address. The last argument is a function that returns the
// actions that pick an endpoint from the group with a given ID.
func (s *Service) addDSREntryFlows(l *List, c uint64, match []of.Term, to func(group uint32) []of.Action) {
	with := func(t ...of.Term) []of.Term { return append(match[:len(match):len(match)], t...) }
	outside := with(regSource.Is(fromGateway), regFromLocal.Is(0))
	pick := append([]of.Action{regDSR.Set(1), regDSRKnown.Set(0)}, to(s.ClusterGroup)...)
	if s.hasSlots() {
		pick[len(pick)-1] = of.Resubmit(tableServicePart)
	} else if s.DSRGroup != 0 {
		pick[len(pick)-1] = of.ToGroup(s.DSRGroup) // its endpoints are those of ClusterGroup
	}
	flow(l, c, TableServiceLB, 205, outside, pick...)
	if s.Proto == of.ProtoTCP {
		// A separate flow for SYNs makes the datapath cache this path for SYNs alone. If later packets shared the
		// cached flow, Open vSwitch would run the learn action again when it counts them, with whichever endpoint the
		// group picks by then.
		flow(l, c, TableServiceLB, 206, append(slices.Clip(outside), tcpSYN.Is(1)), pick...)
	}
	if s.NodeGroup == 0 {
		// Drop: the sending node does not know yet that the last endpoint here is gone.
		flow(l, c, TableServiceLB, 210, with(regSource.Is(fromTunnel)))
		return
	}
	flow(l, c, TableServiceLB, 210, with(regSource.Is(fromTunnel)), to(s.NodeGroup)...)
}

// firstDSRBucketID is the first bucket ID of the group that picks a node for direct server return (see addDSRGroup).
// The picked node then picks an endpoint from another group, whose bucket IDs are lower. OVS includes the bucket IDs in
// the hash, so different IDs keep the two choices independent.
const firstDSRBucketID = 1 << 20

// addDSRGroup adds the OpenFlow group that picks the endpoint's node for clients outside the cluster, with direct
// server return. The caller passes the endpoints of ClusterGroup.
//
// The group hashes header fields instead of using dp_hash. OVS can then look for a learned flow, pick a node and learn
// that choice, all in one pass. With dp_hash, picking and learning would be a separate flow in the datapath's cache.
// OVS would run that flow again when the group changes, and so overwrite the learned choice.
func (s *Service) addDSRGroup(l *List, endpoints []endpoint) {
	buckets := make([]of.Bucket, len(endpoints))
	for i := range endpoints {
		buckets[i] = of.Bucket{ID: firstDSRBucketID + uint32(i), Weight: 100, Actions: s.pickNodeActions(i, endpoints)}
	}
	if len(buckets) == 0 {
		buckets = refuseBucket()
	}
	fields := []of.Field{s.clientField()}
	if !s.ByClient {
		fields = append(fields, of.SrcPortField(s.Proto))
	}
	s.addHashGroup(l, s.DSRGroup, buckets, fields)
}

// pickNodeActions returns the actions that select the node of endpoints[i], for direct server return. The actions
// identify the node by loading an address into the endpoint register. They load the endpoint's address or, if the
// endpoint is outside its node's Pod CIDR, the first address of that CIDR.
func (s *Service) pickNodeActions(i int, endpoints []endpoint) []of.Action {
	actions := endpoints[i].actions
	if b := s.Cluster[i]; b.Via.IsValid() && !b.Via.Contains(b.Addr()) { // an IPPool address may move to another node
		return append([]of.Action{s.regEndpoint().SetAddr(b.Via.Addr())}, actions[1:]...)
	}
	return actions
}

// addDSRNodeFlows adds the flows that send a direct server return packet to TableDSR, which tunnels it, if its endpoint
// is on another node. For a new connection, the flows accept only the nodes of the endpoints in s.Cluster. For an open
// connection, they also accept the nodes of the endpoints in s.Serving. An open TCP connection keeps its node even
// without such an endpoint (see addDSRStaticFlows).
func (s *Service) addDSRNodeFlows(l *List, c uint64) {
	added := map[netip.Prefix]bool{}
	add := func(to netip.Prefix, more ...of.Term) {
		if added[to] {
			return
		}
		added[to] = true
		// The match omits the protocol, because OpenFlow may see another protocol number in an IPv6 fragment.
		match := terms(of.IPFamily(s.V6), regService.Is(uint64(s.ClusterGroup)), regLB.Is(lbSelected), regDSR.Is(1),
			s.regEndpoint().IsPrefix(to))
		flow(l, c, TableEndpointDNAT, 205, append(match, more...), of.Goto(TableDSR))
	}
	addAll := func(backends []Backend, more ...of.Term) {
		for _, b := range backends {
			switch {
			case b.Local:
			case !b.Via.IsValid(): // TableDSR decides whether the endpoint is behind a tunnel
				add(hostPrefix(b.Addr()), append(terms(regStandIn.Is(0)), more...)...)
			default:
				add(b.Via, more...)
			}
		}
	}
	addAll(s.Cluster)
	addAll(s.Serving, regDSRKnown.Is(1))
}

// addDSRStaticFlows adds the flows for direct server return that do not depend on a Service, if the node needs them.
// Among other things, they keep open TCP connections on their node, and fall back to DNAT for endpoints that are not
// behind a tunnel.
func (n *Node) addDSRStaticFlows(l *List, c uint64, v6 bool) {
	if n.HasDSR() {
		flow(l, c, TableEndpointDNAT, 206,
			terms(of.L4(v6, of.ProtoTCP), regDSR.Is(1), regDSRKnown.Is(1), regStandIn.Is(0)), of.Goto(TableDSR))
		flow(l, c, TableEndpointDNAT, 202, terms(of.IPFamily(v6), ctInvalid))
		flow(l, c, TableDSR, 0, terms(of.IPFamily(v6)), regDSR.Set(0), of.Resubmit(TableEndpointDNAT))
		n.addMovedConnectionFlows(l, c, v6)
		addRelayStaticFlows(l, c, v6)
		n.addDSRFragmentFlows(l, c, v6)
		n.addSearchStaticFlows(l, c, v6)
		if !n.MarkInMAC {
			n.addDSRConntrackFlows(l, c, v6)
		}
	}
}

// addMovedConnectionFlows adds the flows for a connection that has begun at this node, and now arrives by direct server
// return, because a router has moved it to another node. It keeps its endpoint. If that is no Pod, the packets must go
// to the host as they did before, although they now come from the tunnel.
func (n *Node) addMovedConnectionFlows(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	flow(l, c, TableL3Forwarding, 191, terms(ip, of.CTStateText("-rel-rpl+trk"), regSource.Is(fromTunnel),
		ctService.Is(1), ctSource.Is(fromGateway)), regSource.Set(fromGateway), of.Resubmit(TableL3Forwarding))
	flow(l, c, TableOutput, 211, terms(ip, of.InPort.Is(uint64(n.TUN)), regToPort.Is(1), ctHairpin.Is(1)),
		of.OutputReg(regOut))
}

// addDSRPeerFlow adds the flow that tunnels direct server return packets to the node with the address peer, if their
// endpoint is in the Pod network cidr. The flow does not decrement the TTL, because the host has done so already.
// Nothing is added unless HasDSR is true.
func (n *Node) addDSRPeerFlow(l *List, c uint64, cidr netip.Prefix, peer netip.Addr) {
	if !n.HasDSR() {
		return
	}
	v6 := cidr.Addr().Is6()
	endpoint := regEndpoint4.Field
	if v6 {
		endpoint = regEndpoint6.Field
	}
	// A ct action clears the state of the main zone, so the commit waits until the packet is certain to be tunnelled.
	actions := append(n.toTunnel(peer), of.Resubmit(tableDSRCommit))
	flow(l, c, TableDSR, 210, terms(of.IPFamily(v6), regDSRKnown.Is(1), endpoint.IsPrefix(cidr)),
		append(actions, withEncryptionMark(n.Cfg, 1, of.Output(n.TUN))...)...)
}
