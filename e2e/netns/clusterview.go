//go:build linux

package netns

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// clusterView exposes a cluster to the invariant checks that all scenario backends
// share.
type clusterView struct{ c *cluster }

func (s clusterView) API(f func(k *kube.Cluster)) { s.c.api.Do(f) }

// Told returns the reference model's input for the named node, built from the API server's current objects. It assumes
// that the node's agent has received all of these objects. The test cannot see which individual objects a real agent
// has received.
func (s clusterView) Told(node string) (v *reference.View) {
	alive := s.c.aliveNodes()
	s.API(func(k *kube.Cluster) { v = withServices(k, s.c.viewOf(k, node, alive)) })
	return v
}

func (s clusterView) Holders(ip netip.Addr) []string {
	var out []string
	for _, m := range s.c.nodes() {
		if m.isUp() && (s.c.wire.hasAddress(m.name, ip) || m.isProxyFor(ip)) {
			out = append(out, m.name)
		}
	}
	return out
}

func (s clusterView) State() []invariant.NodeState {
	var out []invariant.NodeState
	for _, m := range s.c.nodes() {
		n := invariant.NodeState{Name: m.name, UnquietHost: m.unquietReason()}
		n.Unquiet = n.UnquietHost
		if n.Unquiet == "" && !m.ovs.Running() {
			n.Unquiet = "its vswitchd does not run"
		}
		out = append(out, n)
	}
	return out
}

// MembersSettled reports whether the agents' gossip membership can be assumed to have converged. It is false from the
// first partition or packet loss until endFaults is called, because the test cannot see when the nodes have found each
// other again.
func (s clusterView) MembersSettled() bool { return !s.c.hadNetworkFault() }

func (s clusterView) GroupsKept() bool {
	if s.c.opts.Membership != config.MembershipGroups {
		return false
	}
	return s.c.controller.runs() && !s.c.api.Faulted(sim.ControllerName) && !s.c.api.Unspent(sim.ControllerName)
}

// isQuiet reports whether the node is undisturbed: its agent and switch are running, it reaches the API server and all
// nodes that are up, and no injected fault affects it.
func (m *machine) isQuiet() bool { return m.unquietReason() == "" && m.ovs.Running() }

// unquietReason describes what disturbs the node: a stopped or paused agent, a partition, or an injected fault. It
// returns "" if nothing does. Unlike isQuiet, it does not check that the switch is running.
func (m *machine) unquietReason() string {
	switch {
	case !m.agentRuns():
		return "its agent does not run"
	case !m.c.api.Reachable(m.name):
		return "it does not reach the API"
	case m.c.api.Faulted(m.name):
		return "a watch is held or closed"
	case m.c.api.Unspent(m.name):
		return "a fault is not spent"
	}
	for _, o := range m.c.nodes() {
		if o.isUp() && !m.c.reachable(m.name, o.name) {
			return "it does not reach node " + o.name
		}
	}
	return ""
}
