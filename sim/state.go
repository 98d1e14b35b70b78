package sim

import (
	"slices"

	"towtank/sim/fabric"
)

// The values that Node.AgentState returns, for display.
const (
	AgentRuns   = "runs"
	AgentPaused = "paused"
	AgentGone   = "stopped"
)

// AgentState returns AgentRuns, AgentPaused or AgentGone for the node's agent.
func (n *Node) AgentState() string {
	switch {
	case n.agent == nil || n.agent.dead:
		return AgentGone
	case n.agent.paused:
		return AgentPaused
	}
	return AgentRuns
}

// SwitchUp reports whether ovs-vswitchd runs.
func (n *Node) SwitchUp() bool { return n.ovsUp }

// WatchHeld reports whether World.Watch has held or broken any API watch of the node's agent, so that events arrive
// late or not at all.
func (n *Node) WatchHeld() bool { return n.world.Kube.Faulted(n.name) }

// Addresses returns the node's IP addresses on its uplink as text, with IPv4 first. It does not include additional
// addresses, such as Egress IPs.
func (n *Node) Addresses() []string {
	var out []string
	for _, a := range n.addresses() {
		out = append(out, a.String())
	}
	return out
}

// Partition returns the groups of the current network partition, or nil if there is none.
func (w *World) Partition() [][]string {
	if w.partition == nil {
		return nil
	}
	return slices.Clone(w.partition.groups)
}

// Losses returns the pairs of machines between which packet loss has been set, sorted by name.
func (w *World) Losses() []fabric.LossyLink { return w.fabric.Losses() }
