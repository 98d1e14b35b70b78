package services

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/unit"
	"towtank/datapath"
)

// nodeOf returns the Pod CIDR and the transport address of the remote node that runs the endpoint. Both are invalid if
// the endpoint is not a Pod on another node, or if that node cannot be reached.
func (r *renderer) nodeOf(endpoint netip.Addr) (via netip.Prefix, peer netip.Addr) {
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
	if i < 0 || !way.IsValid() {
		return via, peer
	}
	return node.PodCIDRs[i], way
}

// dsrNodeOf returns the Pod CIDR and the transport address of the remote node that runs the endpoint. Both are invalid
// unless that node is reached through a tunnel, which direct server return requires.
func (r *renderer) dsrNodeOf(endpoint netip.Addr) (netip.Prefix, netip.Addr) {
	if via, peer := r.nodeOf(endpoint); peer.IsValid() && r.Cfg.NeedsTunnel(peer) {
		return via, peer
	}
	return netip.Prefix{}, netip.Addr{}
}

// searchRing returns this node's position in a ring of nodes, for direct server return. A packet of an unknown TCP
// connection is passed along the ring to find the node that has the connection. The ring consists of the nodes of the
// given endpoints, ordered by Pod CIDR.
//
// An endpoint that is not serving keeps its TCP connections. So a node with only such endpoints stays in the ring
// unless gossip shows that it is down. If gossip is disabled, such a node is left out.
func (r *renderer) searchRing(all []Endpoint, v6 bool) (s pipeline.Search) {
	serves := map[string]bool{}
	home := func(e Endpoint) string { return cmp.Or(r.NodeOfPooled(e.Addr()), r.NodeOfPods(e.Addr())) }
	for _, e := range all {
		if e.Ready || e.Serving {
			serves[home(e)] = true
		}
	}
	own, _ := r.Cfg.Gateway(v6)
	// after reports whether its first argument comes after its second in the ring, starting at this node.
	after := func(a, b netip.Addr) bool {
		if wraps := a.Less(own); wraps != b.Less(own) {
			return wraps
		}
		return b.Less(a)
	}
	var next netip.Addr
	tunnelled := false
	for _, e := range all {
		node := home(e)
		if !serves[node] && r.Cfg.GossipPort == 0 {
			continue
		}
		s.Member = s.Member || r.canAnswerByDSR(e.Addr())
		via, peer := r.nodeOf(e.Addr())
		if !peer.IsValid() {
			continue
		}
		if !serves[node] && r.View.IsDown(node) {
			continue
		}
		tunnelled = tunnelled || r.Cfg.NeedsTunnel(peer)
		if !next.IsValid() || after(next, via.Addr()) {
			next = via.Addr()
			s.Next = peer
		}
	}
	if !tunnelled {
		return pipeline.Search{}
	}
	return s
}

// setVia sets the Via field of each remote backend to the Pod CIDR of the node that replies by direct server return.
func (r *renderer) setVia(backends []pipeline.Backend) {
	for i := range backends {
		if b := &backends[i]; !b.Local {
			b.Via, _ = r.dsrNodeOf(b.Addr())
		}
	}
}

// renderRelay adds the flows that copy ICMP errors for a Service's external address to the other nodes that run its
// endpoints. Only Services with direct server return need this. Endpoints that are not ready count too, because they
// keep their TCP connections.
func (r *renderer) renderRelay(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if r.NodesAt.Has(ip) || r.withPorts().TUN == 0 { // a Node's address is always translated
		return rank
	}
	var peers []netip.Addr
	for _, key := range r.claims.byExternalIP.Get(ip) {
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
				if _, peer := r.dsrNodeOf(a); peer.IsValid() {
					peers = append(peers, peer)
				}
			}
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	r.withPorts().RelayErrors(l, unit.ServiceRelay.Of(ip), ip, slices.Compact(peers))
	return rank
}
