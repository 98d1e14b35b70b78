package sim

import (
	"errors"
	"net/netip"

	"towtank/sim/underlay"
)

// This file cuts a node off when a command takes down the link by which it reaches the other nodes or the API server.
// Gossip and watches send no frames in the simulator, so they would not notice that by themselves.

// lostLinks says which of a node's connections have no link.
type lostLinks struct{ toMachines, toAPI bool }

// apiLink returns the name of the link by which the node reaches the API server.
func (n *Node) apiLink() string {
	if n.managementIPs != nil && n.world.externals[apiServer] == nil {
		return underlay.ManagementLink
	}
	return Uplink
}

func (n *Node) isLinkDown(link string) bool {
	card, _ := n.ns.CardOf(link)
	return card == ""
}

// checkLinks cuts the node off, or reconnects it, if the state of its links has changed.
func (n *Node) checkLinks() {
	w := n.world
	lost := lostLinks{toMachines: n.isLinkDown(Uplink), toAPI: n.isLinkDown(n.apiLink())}
	switch {
	case lost == w.lostLinksByNode[n.name]:
		return
	case lost == lostLinks{}:
		delete(w.lostLinksByNode, n.name)
	case w.lostLinksByNode == nil:
		w.lostLinksByNode = map[string]lostLinks{n.name: lost}
	default:
		w.lostLinksByNode[n.name] = lost
	}
	w.networkChanged()
}

// lacksLink reports whether the switch port from belongs to a node that has no link on its way to the port to.
func (w *World) lacksLink(from, to string) bool {
	lost := w.lostLinksByNode[from]
	if to == apiServer {
		return lost.toAPI
	}
	return lost.toMachines && from != to
}

// HasLostLink reports whether a command has taken down the link by which the node reaches the other nodes or the API
// server.
func (n *Node) HasLostLink() bool {
	return n.world.lostLinksByNode[n.name] != lostLinks{}
}

// restoreLinks brings up the links that HasLostLink reports. Like a network manager, it also restores the addresses and
// routes that Linux has deleted with them.
func (n *Node) restoreLinks() error {
	w := n.world
	if !n.HasLostLink() {
		return nil
	}
	n.ByHand()
	err := n.restoreLink(Uplink, n.addresses(), w.prefixLen)
	if n.managementIPs != nil {
		subnetBits := func(ip netip.Addr) int { return Subnet(ip).Bits() }
		err = errors.Join(err, n.restoreLink(underlay.ManagementLink, n.managementIPs, subnetBits))
	}
	w.addOnLinkRoutes(n.ns)
	n.checkLinks()
	return err
}

func (n *Node) restoreLink(link string, addresses []netip.Addr, bits func(netip.Addr) int) error {
	err := n.ns.SetLinkUp(link, true)
	for _, ip := range addresses {
		if !n.ns.HasAddress(ip) {
			err = errors.Join(err, n.ns.AddAddress(link, netip.PrefixFrom(ip, bits(ip))))
		}
	}
	return err
}
