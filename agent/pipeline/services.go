package pipeline

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath"
	of "towtank/datapath/openflow"
)

// Frontend is one address and port at which a Service port can be reached.
type Frontend struct {
	Addr     netip.Addr // NodePortVIP for a NodePort, which is matched by regNodePort, not by address
	Port     uint16
	NodePort bool
	External bool // NodePort, load-balancer or external address
	// Local is set if the traffic policy for this address is Local.
	Local bool
	// DSR is set for direct server return, in which the endpoint's node replies directly to clients outside the
	// cluster. If Local is set too, this applies only to connections that are already open.
	DSR bool
	// Sources are the client networks that may use the address. If it is empty, all clients may.
	Sources []netip.Prefix
	// OnlyStrict is set if the address is served only to the Pods marked by StrictSource.
	OnlyStrict bool
}

// picksNode reports whether new connections from outside the cluster use direct server return, so that this node only
// picks the endpoint's node.
func (f *Frontend) picksNode() bool { return f.DSR && !f.Local }

// Backend is a Service endpoint that an OpenFlow group can pick.
type Backend struct {
	netip.AddrPort
	// Local is set if the endpoint is on this node.
	Local bool
	// Via is the Pod CIDR of the endpoint's node, if that node replies by direct server return.
	Via netip.Prefix
}

// Service is the input of ServiceFlows: one Service port in one IP family.
type Service struct {
	Unit  string
	Proto uint8
	V6    bool
	// ClusterGroup and LocalGroup are the IDs of the groups for the traffic policies Cluster and Local. NodeGroup has
	// the local endpoints that serve the clients which other nodes send here by direct server return, whatever
	// ClusterGroup has. An ID is 0 if the group is not needed.
	ClusterGroup, LocalGroup, NodeGroup uint32
	// DSRGroup is the ID of the group that picks among the endpoints of ClusterGroup for direct server return (see
	// addDSRGroup). If it is 0, ClusterGroup is used.
	DSRGroup uint32
	// SubGroups returns the ID of the i-th subgroup of a large group. See Parts.
	SubGroups func(group uint32, i int) uint32
	// AffinitySeconds is how long a client keeps its endpoint, 0 to 65535; 0: no affinity.
	AffinitySeconds uint16
	// ByClient makes the groups pick an endpoint by the client's address alone. Connections that open before the
	// learned flow applies, or after AffinitySeconds, then get the same endpoint as long as the endpoints do not
	// change.
	ByClient  bool
	Frontends []Frontend
	limits    groupLimits
	// Cluster, Local and Node are the endpoints of ClusterGroup, LocalGroup and NodeGroup.
	Cluster, Local, Node []Backend
	// Serving are the endpoints that may keep their open direct server return connections, even if no group picks them.
	// TCP connections keep their node in any case.
	Serving []Backend
	// Made caches the endpoints' flows between renderings, and ServiceFlows updates it. If it is nil, ServiceFlows
	// starts with an empty cache.
	Made *Endpoints
	// LocalOnlyElsewhere is set if the Service has endpoints, but none on this node. Traffic under the Local policy is
	// then dropped instead of refused.
	LocalOnlyElsewhere bool
	PodGroups          []PodGroup // for each traffic policy, the strict group comes last
	Search             Search
	tracksDSR          bool // conntrack records the DSR node, see addDSRConntrackFlows
}

// ServiceFlows adds the OpenFlow groups and flows that load-balance one Service port in one IP family.
func (n *Node) ServiceFlows(l *List, s *Service) {
	c := Cookie(CookieService, s.Unit)
	s.limits = limitsOf(n.Cfg)
	s.tracksDSR = !n.MarkInMAC && s.Proto == of.ProtoTCP
	if s.Made == nil {
		s.Made = &Endpoints{}
	}
	s.Made.begin(c, s.Proto, s.nextTable(), len(s.Cluster)+len(s.Local)+len(s.Node))
	s.addGroupAndDNAT(l, c, s.ClusterGroup, s.Cluster)
	s.addGroupAndDNAT(l, c, s.LocalGroup, s.Local)
	s.addGroupAndDNAT(l, c, s.NodeGroup, s.Node)
	s.addPodGroups(l, c)
	if slices.ContainsFunc(s.Frontends, func(f Frontend) bool { return f.picksNode() }) {
		if s.hasSlots() {
			s.addDSRSlotFlows(l, c, s.Made.current[:len(s.Cluster)])
		} else if s.DSRGroup != 0 {
			s.addDSRGroup(l, s.Made.current[:len(s.Cluster)])
		}
		s.addDSRNodeFlows(l, c)
	}
	s.Made.end()
	for i := range s.Frontends {
		f := &s.Frontends[i]
		s.addFrontendFlows(l, c, f)
		if f.OnlyStrict {
			n.excludeGatewayPort(l, c, s.Proto, netip.AddrPortFrom(f.Addr, f.Port))
		}
		if n.MarkInMAC && s.Proto == of.ProtoUDP && f.picksNode() {
			s.acceptDSRFragments(l, c, f)
		}
		if s.Proto == of.ProtoTCP && f.picksNode() {
			n.addSearchFlows(l, c, s.Search, s.matchFrontend(f))
		}
	}
}

// addGroupAndDNAT adds the OpenFlow group with the given ID, and the DNAT flows of its backends. It adds nothing if the
// ID is 0.
func (s *Service) addGroupAndDNAT(l *List, c uint64, id uint32, backends []Backend) {
	if id == 0 {
		return
	}
	first := len(s.Made.current)
	s.addEndpointGroup(l, c, id, backends)
	for i, b := range backends {
		s.Made.addDNATFlow(l, s, c, first+i, b)
	}
}

// nextTable returns the table in which a packet continues after a group has picked its endpoint. With session affinity,
// the packet returns to TableServiceLB, where the choice is learned.
func (s *Service) nextTable() uint8 {
	if s.AffinitySeconds > 0 {
		return TableServiceLB
	}
	return TableEndpointDNAT
}

// dnatFlow returns the flow that DNATs to the endpoint b, with the cookie c. The flow also matches the ID of the group
// that picked the endpoint. So a stale learned flow cannot reach an endpoint that has left this group, even if another
// Service or the other traffic policy still has the endpoint.
func (s *Service) dnatFlow(c, id uint64, b Backend) (*of.Flow, error) {
	match := s.matchPicked(id, b)
	return of.NewFlow(TableEndpointDNAT, 200, c).Match(match[:]...).Actions(
		of.CT{Commit: true, Zone: zoneMain(s.V6), Table: of.ToTable(TableL3Forwarding),
			NAT: of.DNAT(b.Addr(), b.Port()), Exec: markService}).Build()
}

// These OpenFlow actions mark a connection as translated by a Service, mark a packet as routed, and record that its
// endpoint has been picked. They are built once and shared by all Services, and must not be modified.
var (
	markService = []of.Action{ctService.Set(1)}
	setRouted   = regRouted.Set(1)
	setSelected = regLB.Set(lbSelected)
)

// matchPicked matches the packets for which the given OpenFlow group has picked the endpoint b.
func (s *Service) matchPicked(group uint64, b Backend) [4]of.Term {
	return [...]of.Term{of.L4(s.V6, s.Proto), regService.Is(group), regPortLB.Is(lbSelected<<16 | uint64(b.Port())),
		s.regEndpoint().IsAddr(b.Addr())}
}

func (s *Service) regEndpoint() of.Field {
	if s.V6 {
		return regEndpoint6.Field
	}
	return regEndpoint4.Field
}

// matchFrontend matches the packets that are addressed to the Service address and port f.
func (s *Service) matchFrontend(f *Frontend) []of.Term {
	match := terms(of.L4(s.V6, s.Proto), of.DstPort(s.Proto, f.Port))
	if f.OnlyStrict {
		match = append(match, regStrict.Is(1))
	}
	if f.NodePort {
		return append(match, of.IPFamily(s.V6), regNodePort.Is(1))
	}
	return append(match, of.DstAddr(f.Addr))
}

// addFrontendFlows adds the flows for one address and port f of the Service. They filter clients by source range, and
// select the OpenFlow group that picks the endpoint. With session affinity or direct server return, they also learn the
// choice.
func (s *Service) addFrontendFlows(l *List, c uint64, f *Frontend) {
	base := s.matchFrontend(f)
	load := []of.Action{setRouted, setSelected}
	if s.AffinitySeconds > 0 {
		load[1] = regLB.Set(lbLearn)
	}
	if f.External {
		load = append(load, regExternal.Set(1))
	}
	to := func(group uint32) []of.Action {
		return append(slices.Clone(load), regService.Set(uint64(group)), of.ToGroup(group))
	}

	sources := [][]of.Term{nil}
	if len(f.Sources) > 0 {
		sources = nil
		for _, p := range f.Sources {
			sources = append(sources, terms(of.Src(p)))
		}
		flow(l, c, TableServiceLB, 195, append(terms(regLB.Is(lbSelect)), base...))
	}
	for _, src := range sources {
		match := append(append(terms(regLB.Is(lbSelect)), base...), src...)
		switch {
		case !f.Local:
			flow(l, c, TableServiceLB, 200, match, to(s.ClusterGroup)...)
		case s.LocalOnlyElsewhere:
			flow(l, c, TableServiceLB, 200, match)
		default:
			flow(l, c, TableServiceLB, 200, match, to(s.LocalGroup)...)
		}
		if f.picksNode() {
			s.addDSREntryFlows(l, c, match, to)
		}
		s.addPodEntryFlows(l, c, f, match, to)
		if f.Local && f.External {
			// Clients inside the cluster are not subject to the external policy.
			flow(l, c, TableServiceLB, 210, append(match[:len(match):len(match)], regFromLocal.Is(1)),
				to(s.ClusterGroup)...)
		}
	}
	learnsNode := f.picksNode() || (f.DSR && s.Proto == of.ProtoTCP)
	if learnsNode {
		s.addDSRLearning(l, c, base, f)
	}
	if learnsNode || s.AffinitySeconds > 0 {
		// Other frontends skip TableAffinity, because a lookup makes their megaflows as narrow as the learned flows.
		flow(l, c, TableServiceLB, 215, append(terms(regLB.Is(lbSelect), regLookedUp.Is(0)), base...),
			regLookedUp.Set(1), of.Resubmit(TableAffinity), of.Resubmit(TableServiceLB))
	}
	if s.AffinitySeconds > 0 {
		flow(l, c, TableServiceLB, 190, append(terms(regLB.Is(lbLearn)), base...), s.learnAffinity(f), setSelected,
			of.Goto(TableEndpointDNAT))
	}
}

// EntryKey returns the key of the flow in TableServiceLB that serves the given external IP and port, for a Service
// without source ranges. The switch has this flow while it serves that port.
func EntryKey(proto uint8, at netip.AddrPort) datapath.Key {
	f, err := of.NewFlow(TableServiceLB, 200, 0).Match(regLB.Is(lbSelect), of.L4(at.Addr().Is6(), proto),
		of.DstPort(proto, at.Port()), of.DstAddr(at.Addr())).Build()
	if err != nil {
		return datapath.Key{} // no switch has such a flow
	}
	return f.Key()
}

// learnAffinity returns the learn action that stores a client's endpoint for session affinity at the Service address
// and port f. The learned flow expires s.AffinitySeconds after the client's last connection.
//
// The cookie of the learned flows depends on the address, the port, the traffic policy and the source ranges. The
// switch deletes the learned flows once no flow has a learn action with their cookie. So they disappear when the
// address is removed, and when the policy or the source ranges change.
func (s *Service) learnAffinity(f *Frontend) of.Action {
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
		of.LearnMatch(of.DstPortField(s.Proto)),
		of.LearnMatch(dst),
		of.LearnMatch(src),
		of.LearnLoadFrom(regPort, regPort),
		of.LearnLoadFrom(s.regEndpoint().All(), s.regEndpoint().All()),
		of.LearnLoadFrom(regService, regService),
		of.LearnLoad(regLB, lbSelected),
		of.LearnLoad(regRouted, 1),
	}
	if f.picksNode() {
		// A packet from the tunnel must stay with local endpoints. If it followed a flow that was learned for the same
		// client from the gateway, two nodes could pass it back and forth.
		specs = append(specs, of.LearnMatchFrom(regSource, regSource), of.LearnLoadFrom(regDSR, regDSR))
	}
	if f.External {
		specs = append(specs, of.LearnLoad(regExternal, 1))
	}
	learn := of.Learn{
		Table: TableAffinity, Priority: 200, Cookie: s.learnCookie("affinity", f), DeleteLearned: true, Specs: specs,
	}
	// Only the first packet of a connection searches TableAffinity, so open connections leave the flow idle. The
	// switch takes the time of use from the counters of its cached flows, without an upcall or a revalidation.
	learn.IdleTimeout = s.AffinitySeconds
	return learn
}

// learnCookie returns the cookie of the flows that the switch learns for the Service address and port f. The purpose is
// "affinity" or "dsr".
func (s *Service) learnCookie(purpose string, f *Frontend) uint64 {
	return Cookie(CookieService, fmt.Sprintf("%s %s %s:%d %t %v", purpose, s.Unit, f.Addr, f.Port, f.Local, f.Sources))
}

// ServiceAddress adds the flow that refuses connections to the unused ports of the given Service address. Services that
// share the address share the flow.
func (n *Node) ServiceAddress(l *List, a netip.Addr) {
	flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 150,
		terms(of.IPFamily(a.Is6()), of.DstAddr(a),
			regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
}

// RefuseOtherPorts adds the flow that refuses connections from the host to the unused ports of the given external
// address of a Service. Such packets reach the bridge only if the host has no other route to the address.
func (n *Node) RefuseOtherPorts(l *List, a netip.Addr) {
	flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 140, terms(of.IPFamily(a.Is6()), of.DstAddr(a),
		regSource.Is(fromGateway), regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
}

// SkippedAddress adds the flow that forwards packets for the given Service address without load balancing, so that
// another proxy on the host can serve them. With the setting proxyAll, it also adds the iptables rules that leave the
// address to that proxy.
func (n *Node) SkippedAddress(l *List, unit string, a netip.Addr) {
	flow(l, Cookie(CookieService, unit), TableServiceLB, 220,
		terms(of.IPFamily(a.Is6()), of.DstAddr(a), regLB.Is(lbSelect)), of.Goto(TableL3Forwarding))
	if n.Cfg.ProxyAll {
		for _, chain := range []string{chainPrerouting, chainOutput} {
			rule(l, a.Is6(), "nat", chain, bandSkipped, "-d %s -j RETURN", hostPrefix(a))
		}
	}
}
