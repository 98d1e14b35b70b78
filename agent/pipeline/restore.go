package pipeline

import (
	"net/netip"
	"strings"

	policy "towtank/agent/policies/rule"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// The functions in this file read from a node's objects what the previous agent knew. A restarted agent uses these
// facts until the watch that provides them has synced.

// NodePortAddressOf returns the address of the node for which NodePortAddress or NodePort has built the object o. It
// returns false for all other objects.
func (*Node) NodePortAddressOf(o datapath.Object) (netip.Addr, bool) {
	switch t := o.(type) {
	case *of.Flow:
		if t.Table() == TableNodePortMark {
			return matchedDestination(t), true
		}
	case host.IPSetEntry:
		if strings.TrimSuffix(t.Set, "6") == setNodePorts {
			element, err := host.ParseElement(t.Element)
			return element.Net.Addr(), err == nil
		}
	}
	return netip.Addr{}, false
}

// PooledPods returns the remote Pods with IPPool addresses to which the objects in dump lead. It maps the address of
// each Pod to the address of its node.
func (*Node) PooledPods(dump []datapath.Object) map[netip.Addr]netip.Addr {
	nextHops := map[netip.Prefix]netip.Addr{}
	for _, o := range dump {
		if r, isRoute := o.(host.Route); isRoute && r.Table == hostTable {
			nextHops[r.Dst] = r.Via
		}
	}
	nodes := map[netip.Addr]netip.Addr{}
	for _, o := range dump {
		if f, isFlow := o.(*of.Flow); isFlow && leadsToPooledPod(f) && len(f.Actions()) > 0 {
			pod := matchedDestination(f)
			if peer, isTunnelled := tunnelPeerOf(f); isTunnelled {
				nodes[pod] = peer
			} else {
				nodes[pod] = nextHops[hostPrefix(pod)]
			}
		}
	}
	return nodes
}

// RulesOfDestination recognises a flow that PolicyClause has built for egress rules with a single address as their
// peer. It returns that address and the rules' conjunction IDs. For all other objects, it returns no IDs.
func (*Node) RulesOfDestination(o datapath.Object) (peer netip.Addr, ids []uint32) {
	f, isFlow := o.(*of.Flow)
	if !isFlow || f.Table() < tableEgressAdmin || f.Table() > tableOf(policy.Egress, policy.Baseline) {
		return peer, nil
	}
	peer = matchedDestination(f)
	if peer.IsUnspecified() || !PolicyMatches(peer)(f) {
		return peer, nil
	}
	for _, a := range f.Actions() {
		if c, isClause := a.(of.Conjunction); isClause {
			ids = append(ids, c.ID)
		}
	}
	return peer, ids
}

// leadsToPooledPod reports whether f is a flow that PeerFlows or LeavingPod has built for a Pod's IPPool address.
func leadsToPooledPod(f *of.Flow) bool {
	return f.Cookie()>>56 == CookieNode && f.Cookie() == CookieOf(unit.PodIP.Of(matchedDestination(f)))
}

// matchedDestination returns the destination address in the match of the flow f, or an unspecified address.
func matchedDestination(f *of.Flow) netip.Addr {
	if a := f.Match().Get(of.IPDst).Value.Addr4(); !a.IsUnspecified() {
		return a
	}
	return f.Match().Get(of.IPv6Dst).Value.Addr6()
}

// tunnelPeerOf returns the tunnel destination that the flow f sets, or false if it sets none.
func tunnelPeerOf(f *of.Flow) (netip.Addr, bool) {
	for _, a := range f.Actions() {
		switch set, _ := a.(of.SetFieldAction); set.Field {
		case of.TunDst:
			return set.Value.Addr4(), true
		case of.TunIPv6Dst:
			return set.Value.Addr6(), true
		}
	}
	return netip.Addr{}, false
}
