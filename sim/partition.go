package sim

import (
	"slices"
)

// partition is a network partition. Switch ports in different groups cannot reach each other. A port that is in no
// group reaches all others.
type partition struct{ groups [][]string }

// apiServer is the name of the API server in a network partition, and as an external host (see AddAPIServer).
const apiServer = "api"

// SetPartition replaces the current network partition. Machines in different groups cannot reach each other. In a
// group, "api" stands for the API server, and "*" for the nodes, external hosts and API server that no group names. The
// name of a node stands for all its cards, and a name such as "n1/eth0" for one.
func (w *World) SetPartition(groups [][]string) error {
	var all []string
	for _, n := range w.nodeOrder {
		all = append(all, n.name)
	}
	for _, x := range w.extOrder {
		all = append(all, x.name)
	}
	if w.externals[apiServer] == nil {
		all = append(all, apiServer)
	}
	p := &partition{groups: w.separateNets.PortGroups(groups, all)}
	var machines [][]string // the API server has no port on the fabric, except after AddAPIServer
	for _, g := range p.groups {
		machines = append(machines, slices.DeleteFunc(slices.Clone(g), func(m string) bool {
			return m == apiServer && w.externals[m] == nil
		}))
	}
	if err := w.fabric.Partition(machines); err != nil {
		return err
	}
	w.partition = p
	w.networkChanged()
	return nil
}

// Heal ends the partition.
func (w *World) Heal() {
	w.partition = nil
	w.fabric.Heal()
	w.networkChanged()
}

// networkChanged is called when a machine is cut off or reconnected. It updates the agents' gossip membership, and
// suspends or resumes their watches. It also tries again to start the agents that are waiting for the API server.
func (w *World) networkChanged() {
	w.unsettleGossip()
	w.lastNetworkChange = w.queue.Now()
	w.members.Changed()
	w.checkRouters()
	for _, n := range w.nodeOrder {
		if n.awaitsAPI {
			w.startAgent(n)
		}
		if n.agent == nil || n.agent.dead {
			continue
		}
		for _, s := range n.agent.streams() {
			if w.apiReachable(n.name) {
				s.Resume(false)
			} else {
				s.Suspend()
			}
		}
		n.agent.reportWatches()
	}
	w.pump()
}

func (p *partition) groupOf(name string) int {
	return slices.IndexFunc(p.groups, func(g []string) bool { return slices.Contains(g, name) })
}

// reachable reports whether no network partition separates the switch ports a and b. The port of a machine's first card
// has the machine's name. Either name may be that of the API server. It does not check that the machines are on.
// A node whose link is down reaches nothing by that link.
func (w *World) reachable(a, b string) bool {
	if len(w.lostLinksByNode) > 0 && (w.lacksLink(a, b) || w.lacksLink(b, a)) {
		return false
	}
	if w.partition == nil {
		return true
	}
	ga := w.partition.groupOf(a)
	gb := w.partition.groupOf(b)
	return ga < 0 || gb < 0 || ga == gb
}

func (w *World) apiReachable(node string) bool { return w.reachable(node, apiServer) }

// SetLoss drops the given percentage of the frames between two machines, in both directions.
func (w *World) SetLoss(a, b string, percent int) error {
	return w.separateNets.EachPortPair(a, b, func(a, b string) error { return w.fabric.Loss(a, b, percent) })
}
