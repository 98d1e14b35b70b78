package main

import (
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/internal/netpol"
	"towtank/scenarios/check"
	"towtank/sim"
)

// mayDeny reports whether the policies of a node were right to drop a connection that kube-proxy serves.
func (j *judge) mayDeny(src *sim.Source, d *check.Dial, drop netpol.Drop) bool {
	n := j.world.Node(drop.Node)
	if j.world.Options().NetworkPolicy != config.PolicyEnforce || !slices.Contains(j.sources(src, d, drop), drop.From) {
		return false
	}
	t := n.Told()
	s := &netpol.State{Node: n.Name(), Policies: t.Policies, ClusterPolicies: t.ClusterPolicies,
		Namespaces: t.Namespaces, Nodes: t.Nodes, Pods: t.Pods, Peers: t.Peers}
	c := netpol.Connection{From: j.endAt(n, drop.From), To: j.endAt(n, drop.To.Addr()), Proto: drop.Proto,
		Port: drop.To.Port()}
	return s.Judge(drop.Direction, c).Deny || s.MayExceedBudget(drop.Direction, c)
}

// sources returns the addresses under which a node's policies may see a client (docs/reference/policies.md).
func (j *judge) sources(src *sim.Source, d *check.Dial, drop netpol.Drop) []netip.Addr {
	v6, entry := d.At.Addr().Is6(), j.world.Node(d.View.Node)
	switch local := src.Node == entry && entry.Name() == drop.Node; {
	case drop.Direction == netpol.Egress, local && src.Pod != "":
		return []netip.Addr{src.Addr(v6)}
	case local:
		return nil // a Pod always accepts connections from its node
	}
	return []netip.Addr{d.Client.Addr, entry.Gateway(v6), entry.Transport(v6)}
}

// endAt returns an end of a connection, with its Pod if a container of the node has the address.
func (j *judge) endAt(n *sim.Node, a netip.Addr) netpol.End {
	for _, s := range j.world.Containers() {
		if s.Node == n.Name() && s.Net.HasAddress(a) {
			return netpol.End{Addr: a, Pod: s.Pod, UID: string(s.UID)}
		}
	}
	return netpol.End{Addr: a}
}
