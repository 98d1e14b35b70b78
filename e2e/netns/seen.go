//go:build linux

package netns

import (
	"net/netip"

	"towtank/scenarios/check"
	"towtank/scenarios/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

// clusterView is the cluster as the invariants of all backends (check.Common) see it.
type clusterView struct{ c *cluster }

func (s clusterView) API(f func(k *kube.Cluster)) { s.c.api.Do(f) }

// Told returns all that is in the API: from outside one sees only whether an agent has heard everything.
func (s clusterView) Told(node string) (v *reference.View) {
	alive := s.c.aliveNodes()
	s.API(func(k *kube.Cluster) { v = withServices(k, viewOf(k, node, s.c.opts, alive)) })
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

func (s clusterView) State() []check.NodeState {
	var out []check.NodeState
	for _, m := range s.c.nodes() {
		n := check.NodeState{Name: m.name, UnquietHost: m.unquietReason()}
		n.Unquiet = n.UnquietHost
		if n.Unquiet == "" && !m.ovs.Running() {
			n.Unquiet = "its vswitchd does not run"
		}
		out = append(out, n)
	}
	return out
}

// MembersSettled is false once there was a partition: when the nodes have found each other again is not seen from
// outside.
func (s clusterView) MembersSettled() bool { return !s.c.hadNetworkFault() }

func (s clusterView) GroupsKept() bool {
	o := &s.c.controller
	return s.c.opts.Membership == "egressgroup" && o.proc != nil && o.proc.Running() && !o.paused &&
		!s.c.api.Faulted(sim.ControllerName) && !s.c.api.Unspent(sim.ControllerName)
}

// isQuiet reports whether nothing disturbs a node.
func (m *machine) isQuiet() bool { return m.unquietReason() == "" && m.ovs.Running() }

// unquietReason says what disturbs a node, its switch left out; "" if nothing does.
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
