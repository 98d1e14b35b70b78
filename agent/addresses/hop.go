package addresses

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/host"
)

// renderHop routes the tunnel traffic for an Egress IP to the node that holds the address. Normally ARP finds that
// node. WireGuard needs it configured, and so does an address on another card than the holder's uplink.
func (v *view) renderHop(l *pipeline.List, ip netip.Addr) (rank datapath.Precedence) {
	if !v.egressesByIP.Has(ip) || v.NodeAtTransport(ip) != "" { // The unit of that Node already covers the address.
		return rank
	}
	if holder, ok := v.holderAsRouter(ip); ok {
		v.pipeline().ThroughHolder(l, ip, holder)
	}
	if !v.Cfg.Encrypts() {
		return rank
	}
	peer, ok := v.WireGuardPeer(v.likelyHolder(ip))
	if ok {
		v.pipeline().EncryptTo(l, ip, peer)
	}
	return rank
}

// holderAsRouter returns the transport address of the node that holds the Egress IP ip, if tunnel packets should be
// routed through that address. They should if the holder is another node in this node's subnet, and the Egress IP comes
// from a pool in a further subnet of the holder or of this node.
func (v *view) holderAsRouter(ip netip.Addr) (netip.Addr, bool) {
	subnet := v.Cfg.TransportSubnet(ip.Is6())
	if len(v.cardNodes.subnetsWith(ip)) == 0 || !v.assignedNode.Has(ip) || !v.isUsedByEgress(ip) {
		return netip.Addr{}, false
	}
	holder := v.likelyHolder(ip)
	if holder == v.Cfg.NodeName {
		// Until the address is up here, this node's Pods still use the tunnel, which must not leave by the card.
		former := v.installedRouter(ip)
		return former, former.IsValid() && !v.isLocal(ip)
	}
	node := v.Nodes.Get(holder)
	if node == nil || !(v.attachmentOn(holder, ip).isSecondCard || v.attachmentOf(ip).isSecondCard) {
		return netip.Addr{}, false
	}
	transport, _ := node.Transport(ip.Is6())
	return transport, subnet.Contains(transport)
}

// installedRouter returns the next hop of this node's route to the holder of an Egress IP, if it has such a route.
func (v *view) installedRouter(ip netip.Addr) netip.Addr {
	installed, _ := v.store.Known(v.pipeline().HolderRoute(ip, netip.Addr{}).Key()).(host.Route)
	return installed.Via
}

// isRoutedTo reports whether a route or WireGuard on this node already sends the traffic for an Egress IP to the named
// node.
func (v *view) isRoutedTo(ip netip.Addr, node string) bool {
	if router := v.installedRouter(ip); router.IsValid() && v.NodeAtTransport(router) == node {
		return true
	}
	peer, hasPeer := v.WireGuardPeer(node)
	want := host.AllowedIP{
		Prefix: netip.PrefixFrom(ip, ip.BitLen()), Link: pipeline.WireGuardLink, PublicKey: peer.PublicKey,
	}
	installed, isInstalled := v.store.Known(want.Key()).(host.AllowedIP)
	return hasPeer && isInstalled && installed.PublicKey == peer.PublicKey
}

// likelyHolder returns the node that most likely holds an Egress IP, or "" if none is known. In order of preference, it
// returns:
//   - a working node that claims the address by gossip or appears in an Egress status, because that node has the
//     address already;
//   - the node that is expected to take the address, so that a failover does not wait for the API server;
//   - a node from a claim or a status, although that node is down or cannot forward.
//
// For a pool address, it ignores nodes outside the pool, unless the traffic goes there already. A holder that leaves
// the pool keeps the address until another node has taken it.
func (v *view) likelyHolder(ip netip.Addr) string {
	named, placed := v.reportedHolders(ip), v.assignedNode.Get(ip)
	if g := v.groupOf(ip); g != nil {
		// Any agent can name its own node in a status or a claim, but only the nodes of the pool may get the traffic.
		isOutsider := func(node string) bool { return !v.isSelected(g.egress, node) && !v.isRoutedTo(ip, node) }
		named = slices.DeleteFunc(named, isOutsider)
		if placed != "" && isOutsider(placed) {
			placed = cmp.Or(preference(g.hashKey, v.eligible(g.egress))...)
		}
	}
	if i := slices.IndexFunc(named, func(n string) bool { return v.mayBeHolding(n) && !v.cannotForward(n) }); i >= 0 {
		return named[i]
	}
	if placed != "" || len(named) == 0 {
		return placed
	}
	return named[0] // The address is configured there, and works without the node's agent.
}
