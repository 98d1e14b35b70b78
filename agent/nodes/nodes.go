// Package nodes renders what a node has whatever runs on it, the way to every other node, and that to each Pod there
// that has its address from an IPPool.
package nodes

import (
	"maps"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
	"towtank/internal/plugin/unit"
)

// Nodes is the concern.
type Nodes struct{ *base }

type base = concern.Concern

// New returns the concern.
func New(env *tables.Env) *Nodes {
	c := concern.New(env, concern.Hooks{})
	v := state.Of(env).View
	r := renderer{v, concern.Pipeline(env)}
	concern.Bind(c, unit.Host, concern.Units[string]{
		Keys: concern.Only(env), Needs: []string{state.Ports, state.Links}, Render: r.host,
	})
	concern.Bind(c, unit.Node, concern.Units[string]{
		Keys: concern.In(v.Nodes.Keyed), Needs: []string{boundary.KindNode, state.Ports, state.Links}, Render: r.peer,
	})
	concern.Bind(c, unit.PodIP, concern.Units[netip.Addr]{
		Keys:   concern.In(v.Pooled.Keyed),
		Needs:  []string{boundary.KindNode, state.Ports, state.Links, boundary.KindIPPool},
		Render: r.podIP,
	})
	syncGossipPeers(env)
	own := reads.Project(state.Of(env).Nodes.Table,
		func(name string, n *corev1.Node) (*corev1.Node, bool) { return n, name == env.Cfg.NodeName })
	clearUnavailable(env, own)
	publishKey(env, own)
	return &Nodes{c}
}

// syncGossipPeers keeps the gossip told of the nodes that run an agent.
func syncGossipPeers(env *tables.Env) {
	s := state.Of(env)
	peers := reads.Project(s.Nodes.Table, func(_ string, n *corev1.Node) (netip.Addr, bool) {
		return state.GossipAddress(n)
	})
	s.Graph.Rule(func() {
		if s.View.Synced(boundary.KindNode) {
			env.Members.SetPeers(maps.Clone(peers.All()))
		}
	})
}
