package pipeline

import (
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
)

// Direct server return: a client outside the cluster dials a load-balancer or external address at one
// node, and the endpoint is on another. The first node translates nothing: it sends the packet, as it
// is, to the endpoint's node, which picks one of its own endpoints and answers the client itself.
//
//	client ──▶ n1 (picks a node) ──tunnel, to the address dialled──▶ n2 (picks an endpoint) ──▶ Pod
//	   ▲                                                              │
//	   └──────────────── answer, from the address dialled ────────────┘
//
// The first node sees one direction only, so the main zone tracks nothing: every packet of the connection is new to it,
// and a learned flow for the five-tuple keeps it on its way. The flow ends when nothing came for dsrIdleSeconds.
// dsrtracked.go says what replaces it for TCP in the kernel, and dsrsearch.go what happens to TCP when it is lost.
//
// The first node does not know which endpoint has the connection. The address in its learned flows only names a node,
// by that node's Pod CIDR, so the flows stay valid when the Pod with that address leaves.
//
// As with translation, an open connection of TCP keeps its node as long as that flow is there, whatever becomes of
// the Service's endpoints and policy. UDP goes on to another node when its own has no serving endpoint any more.
//
// Linux calls a FIN or RST invalid if it has no entry for the connection. Such packets go the way of the others, as far
// as the tunnel: they are never translated.
//
// Endpoints that no tunnel leads to (on a node's own network, outside the cluster, without encapsulation) are
// translated as ever.
const dsrIdleSeconds = 300

// HasDSR reports whether the node needs the flows for direct server return, because of the setting or of a Service's
// annotation. It needs tunnels.
func (n *Node) HasDSR() bool {
	return n.Cfg.HasTunnel() && (n.Cfg.LoadBalancerMode == "dsr" || (n.view != nil && n.view.AnyDirect()))
}

// addDSRLearning adds what remembers where a connection to an address goes. It is forgotten as affinity is, of TCP
// only with the address.
func (s *Service) addDSRLearning(l *List, c uint64, base []of.Term, f *Frontend) {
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
		cookieKey.Local, cookieKey.Sources = false, nil // these are for new connections
		flow(l, c, TableState, 205, append(terms(ctInvalid, regSource.Is(fromGateway), regFromLocal.Is(0)), base...),
			of.Goto(TablePreRouting))
	}
	if s.tracksDSR {
		s.addDSRLookupFlows(l, c, base)
	}
	// Any change to this flow, also by an update of the agent, makes the switch forget the open connections.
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

// addDSREntryFlows adds the ways into an address for clients outside: from the gateway, the endpoint's node is
// picked; from the tunnel, another node did that already, and one of our own endpoints is picked.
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
		// The same for a SYN, so that the datapath caches this way for SYNs alone. If the next packets took it, too,
		// Open vSwitch would run the learn action again when it counts them, with the endpoint that is picked by then.
		flow(l, c, TableServiceLB, 206, append(slices.Clip(outside), tcpSYN.Is(1)), pick...)
	}
	if s.NodeGroup == 0 {
		// The other node was not told yet that the last endpoint here is gone.
		flow(l, c, TableServiceLB, 210, with(regSource.Is(fromTunnel)))
		return
	}
	flow(l, c, TableServiceLB, 210, with(regSource.Is(fromTunnel)), to(s.NodeGroup)...)
}

// firstDSRBucketID is the first bucket id of a DSRGroup. OVS hashes the ids with the packet, and the choice of the node
// must be independent of the choice that is made there.
const firstDSRBucketID = 1 << 20

// addDSRGroup adds the group that picks a node for clients outside, given the buckets of ClusterGroup.
//
// It hashes header fields, so OVS looks for a learned flow, picks and learns in one pass. With dp_hash the pick would
// be a cached flow of its own, which OVS runs again when the group changes: it would overwrite what it has learned.
func (s *Service) addDSRGroup(l *List, cluster []endpoint) {
	buckets := make([]of.Bucket, len(cluster))
	for i := range cluster {
		buckets[i] = of.Bucket{ID: firstDSRBucketID + uint32(i), Weight: 100, Actions: s.pickNodeActions(i, cluster)}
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

// pickNodeActions returns the actions that pick the i-th endpoint of ClusterGroup, or its node.
func (s *Service) pickNodeActions(i int, cluster []endpoint) []of.Action {
	actions := cluster[i].actions
	if b := s.Cluster[i]; b.Via.IsValid() && !b.Via.Contains(b.Addr()) { // an IPPool's address may change its node
		return append([]of.Action{s.regEndpoint().SetAddr(b.Via.Addr())}, actions[1:]...)
	}
	return actions
}

// addDSRNodeFlows adds the ways to other nodes. New connections go to those of ClusterGroup. Open ones stay with a node that
// has a serving endpoint; for TCP, dsrStatic keeps them anyway.
func (s *Service) addDSRNodeFlows(l *List, c uint64) {
	added := map[netip.Prefix]bool{}
	add := func(to netip.Prefix, more ...of.Term) {
		if added[to] {
			return
		}
		added[to] = true
		// The protocol is left out: in OpenFlow that of an IPv6 fragment is another one.
		match := terms(of.IPFamily(s.V6), regService.Is(uint64(s.ClusterGroup)), regLB.Is(lbSelected), regDSR.Is(1),
			s.regEndpoint().IsPrefix(to))
		flow(l, c, TableEndpointDNAT, 205, append(match, more...), of.Goto(TableDSR))
	}
	addAll := func(backends []Backend, more ...of.Term) {
		for _, b := range backends {
			switch {
			case b.Local:
			case !b.Via.IsValid(): // TableDSR decides whether a tunnel leads there
				add(hostPrefix(b.Addr()), append(terms(regStandIn.Is(0)), more...)...)
			case b.Via.Contains(b.Addr()):
				add(b.Via, more...)
			default: // earlier releases have learned the IPPool's address itself
				add(b.Via, more...)
				add(hostPrefix(b.Addr()), more...)
			}
		}
	}
	addAll(s.Cluster)
	addAll(s.Serving, regDSRKnown.Is(1))
}

// addDSRStaticFlows adds the way of open connections to their endpoints, and the way back for endpoints that no tunnel leads
// to.
func (n *Node) addDSRStaticFlows(l *List, c uint64, v6 bool) {
	if n.HasDSR() {
		flow(l, c, TableEndpointDNAT, 206,
			terms(of.L4(v6, of.ProtoTCP), regDSR.Is(1), regDSRKnown.Is(1), regStandIn.Is(0)), of.Goto(TableDSR))
		flow(l, c, TableEndpointDNAT, 202, terms(of.IPFamily(v6), ctInvalid))
		flow(l, c, TableDSR, 0, terms(of.IPFamily(v6)), regDSR.Set(0), of.Resubmit(TableEndpointDNAT))
		addRelayStaticFlows(l, c, v6)
		n.addDSRFragmentFlows(l, c, v6)
		n.addSearchStaticFlows(l, c, v6)
		if !n.MarkInMAC {
			n.addDSRConntrackFlows(l, c, v6)
		}
	}
}

// addDSRPeerFlow adds the way to endpoints of a peer. The host took one from the TTL already.
func (n *Node) addDSRPeerFlow(l *List, c uint64, cidr netip.Prefix, peer netip.Addr) {
	if !n.HasDSR() {
		return
	}
	v6 := cidr.Addr().Is6()
	endpoint := regEndpoint4.Field
	if v6 {
		endpoint = regEndpoint6.Field
	}
	// A ct action clears the state of the main zone, so it has to wait until the packet is sure to take the tunnel.
	actions := append(n.toTunnel(peer), of.Resubmit(tableDSRCommit))
	flow(l, c, TableDSR, 210, terms(of.IPFamily(v6), regDSRKnown.Is(1), endpoint.IsPrefix(cidr)),
		append(actions, withEncryptionMark(n.Cfg, 1, of.Output(n.TUN))...)...)
}
