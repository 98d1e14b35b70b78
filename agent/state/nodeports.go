package state

import (
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/reads"
	"towtank/datapath/kubeproxy"
)

// deriveNodePorts sets up View.NodePortAddresses. By default, these are the addresses in the Node object. With the
// setting nodePortAddresses, they are the node's addresses within the configured networks, even if the Node object does
// not list them. Unlisted gateway, loopback and link-local addresses are left out, and so are Egress IPs, which move
// from node to node, and kube-proxy's copies of Service addresses. Only the IP families of the node's Pod CIDRs count.
func (s *State) deriveNodePorts() {
	v := s.View
	configured := func(a netip.Addr) bool {
		return slices.ContainsFunc(v.Cfg.NodePortAddresses, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	candidates := reads.Project(v.Addresses, func(a netip.Addr, links []string) (bool, bool) {
		if slices.Equal(links, []string{kubeproxy.Device}) {
			return false, false
		}
		gateway, family := v.Cfg.Gateway(a.Is6())
		return true, family && a != gateway && configured(a) && !a.IsLoopback() && !a.IsLinkLocalUnicast()
	})
	// When an Egress releases an address from a pool, the node still has the address for a moment.
	leaving := reads.NewTable[netip.Addr, bool](s.Graph)
	candidates.OnKey(leaving.Delete)
	pooled := reads.Project(v.EgressesAt, func(_ netip.Addr, list []EgressAt) (bool, bool) {
		return true, slices.ContainsFunc(list, func(e EgressAt) bool { return e.FromPool })
	})
	pooled.OnKey(func(a netip.Addr) { leaving.Put(a, true, candidates.Has(a)) })

	s.FormerNodePortAddresses = reads.NewTable[netip.Addr, bool](s.Graph)
	v.NodePortAddresses = reads.Derive(s.Graph, func() (out []netip.Addr) {
		for _, a := range v.OwnAddresses() {
			allowed := len(v.Cfg.NodePortAddresses) == 0 || configured(a)
			if _, family := v.Cfg.Gateway(a.Is6()); allowed && family && !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
		for _, a := range reads.Keys(candidates.Keyed, netip.Addr.Compare) {
			// Until Egresses and Services have synced, any new address may belong to one of them.
			isKnown := v.Synced(boundary.KindEgress, boundary.KindService) || s.FormerNodePortAddresses.Has(a)
			if isKnown && !v.EgressesAt.Has(a) && !leaving.Has(a) && !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
		return out
	})
}
