package pipeline

import (
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
)

// An endpoint can be the address of another Service. The packet then passes through the host and returns to the bridge,
// but is no longer recognised as a Pod's: it gets the gateway's address towards other nodes, and the node's address
// towards the outside. So Pods pick from separate groups, which contain the endpoints at the end of such a chain.

// A PodGroup is an OpenFlow group from which local Pods pick a Service endpoint, instead of from the Service's
// ClusterGroup or LocalGroup. For example, if an endpoint is the address of another Service, the PodGroup has that
// Service's endpoints in its place.
type PodGroup struct {
	ID       uint32
	Backends []Backend
	// Local is set if the group replaces LocalGroup rather than ClusterGroup.
	Local bool
	// Strict is set if only the Pods marked by StrictSource use the group. Their packets are dropped if it is empty.
	Strict bool
}

// clientMatch returns the match for the packets of the Pods that pick from the group g. The result rank is an offset
// for the priority of a flow with that match. It is 1 if g.Strict is set, because that match is narrower and must win,
// and otherwise 0.
func (g *PodGroup) clientMatch() (match of.Term, rank uint16) {
	if g.Strict {
		return regStrict.Is(1), 1
	}
	return regSource.Is(fromPod), 0
}

// addPodGroups adds the OpenFlow groups in s.PodGroups, from which local Pods pick a Service endpoint, and the DNAT
// flows of these endpoints.
//
// With session affinity, the switch may remember an endpoint that a Pod picked from another group, before the Pod's own
// group existed. So addPodGroups also adds flows that pick again if the remembered endpoint is not in the Pod's group.
func (s *Service) addPodGroups(l *List, c uint64) {
	for i, g := range s.PodGroups {
		s.addGroupAndDNAT(l, c, g.ID, g.Backends)
		defaultGroup := PodGroup{ID: s.ClusterGroup, Backends: s.Cluster}
		if g.Local {
			defaultGroup = PodGroup{ID: s.LocalGroup, Backends: s.Local, Local: true}
		}
		inGroup := map[netip.AddrPort]bool{}
		for _, b := range g.Backends {
			inGroup[b.AddrPort] = true
		}
		clients, _ := g.clientMatch()
		for _, wider := range append(s.PodGroups[:i:i], defaultGroup) {
			for _, b := range wider.Backends {
				if picked := s.matchPicked(uint64(wider.ID), b); wider.Local == g.Local && !inGroup[b.AddrPort] {
					flow(l, c, TableEndpointDNAT, 204, append(picked[:], clients), regLB.Set(lbSelect),
						of.Resubmit(TableServiceLB))
				}
			}
		}
	}
}

// addPodEntryFlows adds the flows that make local Pods pick their endpoint from a PodGroup when they connect to the
// Service address and port f. The parameter match selects the packets for f. The last argument is a function that
// returns the actions that pick an endpoint from the group with a given ID.
func (s *Service) addPodEntryFlows(l *List, c uint64, f *Frontend, match []of.Term, to func(group uint32) []of.Action) {
	for _, g := range s.PodGroups {
		if g.Local != (f.Local && !f.External) {
			continue
		}
		actions := to(g.ID)
		if g.Strict && len(g.Backends) == 0 {
			actions = nil
		}
		clients, rank := g.clientMatch()
		flow(l, c, TableServiceLB, 211+rank, append(slices.Clip(match), clients), actions...)
	}
}

// StrictSource adds the flow that sets the register regStrict on the new connections of the Pod with the given MAC and
// IP address. Call it for a Pod that has an Egress. Service flows then keep these connections away from endpoints
// through which they would leave the cluster with a node's address. StrictSource adds nothing unless the setting
// strictEgress is on.
func (n *Node) StrictSource(l *List, cookie uint64, mac of.MAC, pod netip.Addr) {
	n.addStrictSourceFlow(l, cookie, 201, mac, pod)
}

func (n *Node) addStrictSourceFlow(l *List, cookie uint64, priority uint16, mac of.MAC, pod netip.Addr) {
	if n.Cfg.StrictEgress {
		flow(l, cookie, TablePreRouting, priority, matchPod(mac, pod), regStrict.Set(1), regLB.Set(lbSelect),
			of.Resubmit(TableNodePortMark), of.Resubmit(TableServiceLB))
	}
}

// NotForStrictSources adds the flow that drops packets to the given address and port from Pods that must not leave the
// cluster with a node's address (see StrictSource). It is for a port that another proxy forwards out of the cluster.
func (n *Node) NotForStrictSources(l *List, unit string, proto uint8, to netip.AddrPort) {
	c := Cookie(CookieService, unit)
	v6 := to.Addr().Is6()
	match := terms(regStrict.Is(1), of.DstAddr(to.Addr()))
	flow(l, c, TableServiceLB, 221, append(terms(of.L4(v6, proto), of.DstPort(proto, to.Port())), match...))
	n.dropFirstFragments(l, c, 222, v6, proto, to.Port(), match)
	n.excludeGatewayPort(l, c, proto, to)
}

// excludeGatewayPort keeps packets to the given address and port off the fast paths (see Shortcuts), which would bypass
// the flows of Services. That is needed only if the address is in a node's Pod CIDR, as a gateway's address is. For
// other addresses it adds nothing.
func (n *Node) excludeGatewayPort(l *List, c uint64, proto uint8, to netip.AddrPort) {
	if n.view != nil && n.view.NodeOfPods(to.Addr()) != "" {
		n.noShortcutFor(l, c, of.L4(to.Addr().Is6(), proto), of.DstPort(proto, to.Port()), of.DstAddr(to.Addr()))
	}
}
