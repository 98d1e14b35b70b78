package sim

import "slices"

// This file models the machines that an agent probes to find out whether its own node is the isolated one. Like the
// real agent, it counts only those that the node reaches by its transport interface.

// reachesWitness reports whether a node reaches one of its witnesses.
func (w *World) reachesWitness(node string) bool {
	if w.apiIsWitness(node) && w.connected(node, apiServer) {
		return true
	}
	return slices.ContainsFunc(w.routersOf(node), func(router string) bool { return w.connected(node, router) })
}

// hasWitnesses reports which kinds of witnesses a node has.
func (w *World) hasWitnesses(node string) (hasRouter, hasServer bool) {
	return len(w.routersOf(node)) > 0, w.apiIsWitness(node)
}

// apiIsWitness reports whether the node reaches the API server by its transport interface. With a separate transport
// interface, the API server is on the management network, unless AddAPIServer has put it on the nodes' subnet.
func (w *World) apiIsWitness(node string) bool {
	n := w.nodes[node]
	hasSeparateUplink := n != nil && n.nodeConfig != nil && n.nodeConfig.Internal.Name != ""
	return !hasSeparateUplink || w.externals[apiServer] != nil
}

// routersOf returns the switch ports of the default routers on a node's first card. If the node has no default route
// from a network, the external hosts stand in for its router, except those on the link of its second card.
func (w *World) routersOf(node string) (ports []string) {
	hasDefaultRoute := false
	for _, v6 := range []bool{false, true} {
		nw, _ := w.separateNets.Of(node, v6)
		hasDefaultRoute = hasDefaultRoute || nw.DefaultRoute != ""
		if nw.DefaultRoute == Uplink {
			ports = append(ports, nw.Name)
		}
	}
	if hasDefaultRoute {
		return ports
	}
	for _, x := range w.extOrder {
		if nw, _ := w.separateNets.Named(x.net); !slices.Contains(nw.Nodes, node) {
			ports = append(ports, x.name)
		}
	}
	return ports
}
