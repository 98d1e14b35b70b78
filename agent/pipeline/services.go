package pipeline

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/datapath"
	of "towtank/datapath/openflow"
)

// Frontend is one address and port that a Service port is reached by.
type Frontend struct {
	Addr     netip.Addr // NodePortVIP for a NodePort: it is matched by mark, not by address
	Port     uint16
	NodePort bool
	External bool // NodePort, load-balancer or external address
	// Local is set if the policy for this address is Local.
	Local bool
	// DSR is set if the node of the endpoint answers clients outside the cluster itself: with the policy Local only
	// those whose connections are open.
	DSR bool
	// Sources are the only clients that may use the address; empty: everybody.
	Sources []netip.Prefix
	// OnlyStrict is set if the address is served only to the Pods of StrictSource.
	OnlyStrict bool
}

// picksNode reports whether new connections of clients outside are sent to the node of an endpoint.
func (f *Frontend) picksNode() bool { return f.DSR && !f.Local }

// Backend is one endpoint to be picked.
type Backend struct {
	netip.AddrPort
	// Local is set if it is on this node.
	Local bool
	// Via is the Pod CIDR of the endpoint's node, if that node answers by direct server return.
	Via netip.Prefix
}

// Service is a Service port of one family as the pipeline sees it.
type Service struct {
	Unit  string
	Proto uint8
	V6    bool
	// ClusterGroup and LocalGroup are the groups of the two policies. NodeGroup has the endpoints on this node that
	// answer clients for other nodes (direct server return), whatever ClusterGroup has. 0: not needed.
	ClusterGroup, LocalGroup, NodeGroup uint32
	// DSRGroup picks among the endpoints of ClusterGroup for clients outside, see dsrGroup. 0: ClusterGroup does.
	DSRGroup uint32
	// SubGroups gives the id of the i-th part of a group, see Parts.
	SubGroups func(group uint32, i int) uint32
	// AffinitySeconds is how long a client keeps its endpoint, 0 to 65535; 0: no affinity.
	AffinitySeconds uint16
	// ByClient has an endpoint picked by the client's address alone. Connections that open before the learned flow
	// applies, or after AffinitySeconds are over, get the same endpoint as long as the endpoints are the same.
	ByClient  bool
	Frontends []Frontend
	limits    groupLimits
	// Cluster, Local and Node are the endpoints of the groups.
	Cluster, Local, Node []Backend
	// Serving are the endpoints that may keep their connections, picked or not. TCP keeps them anyway.
	Serving []Backend
	// Made has what was made of the endpoints before, and then what is made of them now. nil: nothing is kept.
	Made *Endpoints
	// LocalOnlyElsewhere is set if there are endpoints, but none for the Local policy: drop.
	LocalOnlyElsewhere bool
	PodGroups          []PodGroup // the strict one of a policy comes last
	Search             Search
	tracksDSR          bool // see dsrConnections
}

// ServiceFlows adds the groups and flows of a Service port.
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

// addGroupAndDNAT adds a group and the translations of its endpoints, unless the id is 0.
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

// nextTable is where a packet goes when its endpoint is picked.
func (s *Service) nextTable() uint8 {
	if s.AffinitySeconds > 0 {
		return TableServiceLB
	}
	return TableEndpointDNAT
}

// dnatFlow returns the translation of one endpoint. It is the group's own: an endpoint that another
// Service still has, or the other policy, cannot be reached through a learned flow of this one.
func (s *Service) dnatFlow(c, id uint64, b Backend) (*of.Flow, error) {
	match := s.matchPicked(id, b)
	return of.NewFlow(TableEndpointDNAT, 200, c).Match(match[:]...).Actions(
		of.CT{Commit: true, Zone: zoneMain(s.V6), Table: of.ToTable(TableL3Forwarding),
			NAT: of.DNAT(b.Addr(), b.Port()), Exec: markService}).Build()
}

// What all Services have is made once. Nobody changes it.
var (
	markService = []of.Action{ctService.Set(1)}
	setRouted   = regRouted.Set(1)
	setSelected = regLB.Set(lbSelected)
)

// matchPicked matches packets for which the endpoint was picked from the group.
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

// matchFrontend matches the packets to a frontend.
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

// addFrontendFlows adds the flows of one address: who may come in, to which group, and what is remembered.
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
		// Other frontends avoid the table, because a search makes their megaflows as narrow as the learned flows.
		flow(l, c, TableServiceLB, 215, append(terms(regLB.Is(lbSelect), regLookedUp.Is(0)), base...),
			regLookedUp.Set(1), of.Resubmit(TableAffinity), of.Resubmit(TableServiceLB))
	}
	if s.AffinitySeconds > 0 {
		flow(l, c, TableServiceLB, 190, append(terms(regLB.Is(lbLearn)), base...), s.learnAffinity(f), setSelected,
			of.Goto(TableEndpointDNAT))
	}
}

// EntryKey returns the key of the flow that the switch has while it serves a port of an external IP.
func EntryKey(proto uint8, at netip.AddrPort) datapath.Key {
	f, err := of.NewFlow(TableServiceLB, 200, 0).Match(regLB.Is(lbSelect), of.L4(at.Addr().Is6(), proto),
		of.DstPort(proto, at.Port()), of.DstAddr(at.Addr())).Build()
	if err != nil {
		return datapath.Key{} // no switch has such a flow
	}
	return f.Key()
}

// learnAffinity remembers the endpoint of a client for one frontend. The time is hard: it does not start
// again with every connection.
//
// What was learned has a cookie of its own for each frontend and policy: the switch forgets it when the
// last flow goes that learns with this cookie, so it goes with the address, and when the policy or the
// clients that may come change.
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
		// What came by tunnel keeps to endpoints of this node, and must not follow what was learned from
		// the same client elsewhere: two nodes could pass it to and fro.
		specs = append(specs, of.LearnMatchFrom(regSource, regSource), of.LearnLoadFrom(regDSR, regDSR))
	}
	if f.External {
		specs = append(specs, of.LearnLoad(regExternal, 1))
	}
	return of.Learn{
		Table: TableAffinity, Priority: 200, HardTimeout: s.AffinitySeconds,
		Cookie: s.learnCookie("affinity", f), DeleteLearned: true, Specs: specs,
	}
}

// learnCookie returns the cookie of what is learned for a frontend.
func (s *Service) learnCookie(what string, f *Frontend) uint64 {
	return Cookie(CookieService, fmt.Sprintf("%s %s %s:%d %t %v", what, s.Unit, f.Addr, f.Port, f.Local, f.Sources))
}

// ServiceAddress adds the flow that refuses the ports of a Service's address that no Service port
// has. Services that share the address share the flow.
func (n *Node) ServiceAddress(l *List, a netip.Addr) {
	flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 150,
		terms(of.IPFamily(a.Is6()), of.DstAddr(a),
			regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
}

// RefuseOtherPorts adds the flow that refuses what the host sends to other ports of an external address. Such packets
// come here only if the host has no other route to it.
func (n *Node) RefuseOtherPorts(l *List, a netip.Addr) {
	flow(l, Cookie(CookieAddress, a.String()), TableServiceLB, 140, terms(of.IPFamily(a.Is6()), of.DstAddr(a),
		regSource.Is(fromGateway), regLB.Is(lbSelect)), regNoEndpoint.Set(1), of.Goto(TableEndpointDNAT))
}

// SkippedAddress adds the flow that leaves a Service's address to somebody else on the host.
func (n *Node) SkippedAddress(l *List, unit string, a netip.Addr) {
	flow(l, Cookie(CookieService, unit), TableServiceLB, 220,
		terms(of.IPFamily(a.Is6()), of.DstAddr(a), regLB.Is(lbSelect)), of.Goto(TableL3Forwarding))
	if n.Cfg.ProxyAll {
		for _, chain := range []string{chainPrerouting, chainOutput} {
			rule(l, a.Is6(), "nat", chain, bandSkipped, "-d %s -j RETURN", hostPrefix(a))
		}
	}
}
