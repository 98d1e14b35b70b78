package services

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// answersFrom returns the Pod CIDR and the tunnel address of the other node that answers for an endpoint by direct
// server return. Both are invalid if no tunnel leads to the endpoint.
func (r *renderer) answersFrom(endpoint netip.Addr) (via netip.Prefix, peer netip.Addr) {
	name := cmp.Or(r.NodeOfPooled(endpoint), r.NodeOfPods(endpoint))
	if name == "" || name == r.Cfg.NodeName {
		return via, peer
	}
	node := r.Nodes.Get(name)
	if node == nil {
		return via, peer
	}
	way := r.WayTo(node, endpoint.Is6())
	i := slices.IndexFunc(node.PodCIDRs, func(p netip.Prefix) bool { return p.Addr().Is6() == endpoint.Is6() })
	if i < 0 || !way.IsValid() || !r.Cfg.NeedsTunnel(way) {
		return via, peer
	}
	return node.PodCIDRs[i], way
}

// setVia notes which nodes answer for the backends.
func (r *renderer) setVia(backends []pipeline.Backend) {
	for i := range backends {
		if b := &backends[i]; !b.Local {
			b.Via, _ = r.answersFrom(b.Addr())
		}
	}
}

// relay has ICMP errors for an external address copied to the nodes of all its endpoints, whatever their conditions:
// an endpoint that is not ready keeps its TCP connections.
func (r *renderer) relay(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if r.NodesAt.Has(ip) || r.withPorts().TUN == 0 { // a Node's address is always translated
		return rank
	}
	var peers []netip.Addr
	for _, key := range r.claims.at.Get(ip) {
		if !r.Direct.Has(key) {
			continue
		}
		for _, slice := range r.Slices.Get(key) {
			for _, e := range slice.Endpoints {
				if len(e.Addresses) == 0 {
					continue
				}
				a, err := boundary.ParseAddr(e.Addresses[0])
				if err != nil || a.Is6() != ip.Is6() {
					continue
				}
				if _, peer := r.answersFrom(a); peer.IsValid() {
					peers = append(peers, peer)
				}
			}
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	r.withPorts().RelayErrors(l, unit.ServiceRelay.Of(ip), ip, slices.Compact(peers))
	return rank
}
