// Package nodes is the part of the agent that handles node-level networking. It renders the node's basic setup: the
// gateway port, the tunnel port, and static flows and rules. It also renders the flows and routes to other nodes, and
// to their Pods with IPPool addresses. Start with [New].
package nodes

import (
	"maps"
	"net/netip"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pipeline"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
)

// New creates the part of the agent that handles node-level networking. It also starts passing the Nodes' addresses to
// the gossip layer, and maintaining this Node's NetworkUnavailable condition and annotations.
func New(env *concern.Env) *concern.Concern {
	c := concern.New(env, concern.Hooks{Restore: func(dump []datapath.Object) { restore(env, dump) }})
	v := env.View
	r := renderer{v, concern.Pipeline(env), concern.OnNode(env), env.LeavingPooled.Table}
	c.Bind(unit.Host, concern.Units[string]{
		Keys: concern.Only(env), Needs: []string{state.Ports, state.Links}, Render: r.host,
	})
	c.Bind(unit.Node, concern.Units[string]{
		Keys: concern.In(v.Nodes.Keyed), Needs: []string{boundary.KindNode, state.Ports, state.Links}, Render: r.peer,
	})
	c.Bind(unit.PodIP, concern.Units[netip.Addr]{
		Keys:   concern.In(v.Pooled.Keyed),
		Needs:  []string{boundary.KindNode, state.Ports, state.Links, boundary.KindIPPool},
		Render: r.podIP,
	})
	syncGossipPeers(env)
	own := reads.Project(env.Nodes.Table,
		func(name string, n *corev1.Node) (*corev1.Node, bool) { return n, name == env.Cfg.NodeName })
	clearUnavailable(env, own)
	publishKey(env, own)
	publishTransport(env, own)
	publishCorrections(env, own)
	return c
}

// restore reads from a dump of the node on which addresses the previous agent served node ports, and on which
// nodes it knew Pods with IPPool addresses.
func restore(env *concern.Env, dump []datapath.Object) {
	node := pipeline.Of(env.State)
	reads.Replace(env.FormerPooled, node.PooledPods(dump))
	for _, o := range dump {
		if a, ok := node.NodePortAddressOf(o); ok {
			env.FormerNodePortAddresses.Set(a, true)
		}
	}
}

// syncGossipPeers registers a rule that passes the gossip addresses of all Nodes that can run an agent to
// Members.SetPeers. The rule runs once the Nodes have synced, and again whenever the addresses change.
func syncGossipPeers(env *concern.Env) {
	s := env.State
	peers := s.GossipAddresses()
	s.Graph.Rule(func() {
		if s.View.Synced(boundary.KindNode) {
			env.Members.SetPeers(maps.Clone(peers.All()))
		}
	})
}
