package pipeline

import (
	"net/netip"
	"slices"

	of "towtank/datapath/openflow"
)

// An endpoint can be the address of another Service. The packet then passes through the host and returns to the bridge,
// but is no longer recognised as a Pod's: it gets the gateway's address towards other nodes, and the node's address
// towards the outside. So Pods pick from separate groups, which contain the endpoints at the end of such a chain.

// A PodGroup is an OpenFlow group from which local Pods pick an endpoint instead of from the Service's ClusterGroup or
// LocalGroup.
type PodGroup struct {
	ID       uint32
	Backends []Backend
	// Local is set if the group replaces LocalGroup rather than ClusterGroup.
	Local bool
	// Strict is set if only the Pods marked by StrictSource use the group. Their packets are dropped if it is empty.
	Strict bool
}

// clientMatch returns the match for the Pods that use g, and a priority offset that puts the narrower match first.
func (g *PodGroup) clientMatch() (match of.Term, rank uint16) {
	if g.Strict {
		return regStrict.Is(1), 1
	}
	return regSource.Is(fromPod), 0
}

// addPodGroups adds the groups in s.PodGroups and the DNAT flows of their endpoints. A Pod may have a session affinity
// from before its group existed. If that affinity names an endpoint that is not in the group, further flows pick
// another endpoint.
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

// addPodEntryFlows adds the flows that send Pods from the frontend f to their PodGroup. The function to returns the
// actions that pick from a group.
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

// StrictSource adds the flow that marks the new connections of a Pod that must not leave the cluster with the address
// of a node. It adds nothing unless the setting strictEgress is on.
func (n *Node) StrictSource(l *List, cookie uint64, mac of.MAC, pod netip.Addr) {
	n.addStrictSourceFlow(l, cookie, 201, mac, pod)
}

func (n *Node) addStrictSourceFlow(l *List, cookie uint64, priority uint16, mac of.MAC, pod netip.Addr) {
	if n.Cfg.StrictEgress {
		flow(l, cookie, TablePreRouting, priority, matchPod(mac, pod), regStrict.Set(1), regLB.Set(lbSelect),
			of.Resubmit(TableNodePortMark), of.Resubmit(TableServiceLB))
	}
}

// NotForStrictSources adds the flow that drops the packets which Pods marked by StrictSource send to the given address
// and port. It is for a port that another proxy forwards out of the cluster.
func (n *Node) NotForStrictSources(l *List, unit string, proto uint8, to netip.AddrPort) {
	c := Cookie(CookieService, unit)
	v6 := to.Addr().Is6()
	match := terms(regStrict.Is(1), of.DstAddr(to.Addr()))
	flow(l, c, TableServiceLB, 221, append(terms(of.L4(v6, proto), of.DstPort(proto, to.Port())), match...))
	n.excludeGatewayPort(l, c, proto, to)
}

// excludeGatewayPort disables the shortcuts for packets to the given port, if its address is in a node's Pod CIDR, as a
// gateway's address is. A shortcut would bypass the flows of Services.
func (n *Node) excludeGatewayPort(l *List, c uint64, proto uint8, to netip.AddrPort) {
	if n.view != nil && n.view.NodeOfPods(to.Addr()) != "" {
		n.noShortcutFor(l, c, of.L4(to.Addr().Is6(), proto), of.DstPort(proto, to.Port()), of.DstAddr(to.Addr()))
	}
}
