package egress

import (
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath"
)

// renderHop encrypts the tunnel to an Egress IP. Without encryption, ARP finds the node that holds the address.
// WireGuard has to be told that node.
func (v *view) renderHop(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if !v.users.Has(ip) || v.NodeAtTransport(ip) != "" { // the unit of that Node has its address
		return rank
	}
	peer, ok := v.WireGuardPeer(v.holderOf(ip))
	if ok {
		v.pipeline().EncryptTo(l, ip, peer)
	}
	return rank
}

// holderOf returns the node that most likely holds an address, "" if none is known. A live node that a status names has
// the address already. Otherwise the placement decides, so that a failover does not wait for the API server.
func (v *view) holderOf(ip netip.Addr) string {
	named, placed := v.named(ip), v.nodes.Get(ip)
	// Any agent can name its own node in a status, but only the nodes of the pool can hold the address.
	if v.nodes.Has(ip) && v.users.Has(ip) {
		named = slices.DeleteFunc(named, func(node string) bool { return !v.NodeTraits.Has(node) })
		for _, part := range partsOf(v.View, v.Egresses.Get(v.users.Get(ip)[0])) {
			if slices.Contains(poolIPs(v.View, part), ip) {
				named = selectedOf(v.View, part, named)
			}
		}
	}
	if i := slices.IndexFunc(named, func(n string) bool { return v.IsAlive(n) && !unable(v.View, n) }); i >= 0 {
		return named[i]
	}
	if placed != "" || len(named) == 0 {
		return placed
	}
	return named[0] // somebody put the address there, and it works without the node's agent
}
