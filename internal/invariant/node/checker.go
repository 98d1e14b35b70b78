// Package node checks what is on each node: its desired state and that of other software (invariants 1 and 2), what is
// left at the end (6), and what it says about its health (9 and 10).
package node

import (
	"towtank/datapath"
	"towtank/internal/invariant"
	"towtank/internal/invariant/connection"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/trials"
	"towtank/sim"
)

var (
	desiredRule = invariant.NewRule(1, "desired-state", "A node has exactly its agent's desired state.")
	restartRule = invariant.NewRule(1, "clean-restart",
		"A new agent that received the same objects as the running one would write nothing.")
	ownerRule = invariant.NewRule(2, "owners",
		"Everything that Towtank has installed has an owner, and no flow names a missing group, meter or port.")
	foreignRule = invariant.NewRule(2, "foreign-state", "The state of other software is unchanged.")
	emptyRule   = invariant.NewRule(6, "nothing-left",
		"After everything is deleted, each node is as it was at the start.")
	readyRule = invariant.NewRule(9, "readiness",
		"An agent that says it is ready has its lists and its switch, and forwards. A settled agent says that it is "+
			"ready.")
	statusRule = invariant.NewRule(10, "cni-status", "CNI STATUS succeeds and fails as the documented table says.")

	forwardingCheck = connection.Allow(readyRule, connection.OnUnsettledNodes...)
)

// typedCommand is why a node is not judged after a command, which may be meant to break it, until it has forwarded.
const typedCommand invariant.Reason = "typed-command"

// Checker checks the nodes of one world.
type Checker struct {
	world       *sim.World
	cluster     *history.Cluster
	trials      *trials.Sender
	judge       *invariant.Judge
	connections *connection.Checker

	nodes    map[string]*nodeRecord
	rotation int
}

// nodeRecord is what the checker remembers of a node.
type nodeRecord struct {
	comparedAt     nodeVersion    // as of the last comparison
	dryRestartedAt restartVersion // as of the last dry restart
	foreign        []string
	handVersion    int
	known          bool // state, foreign and hand are set
	factEvents     int  // events of links, addresses and ports that the agent heard of, and writes of a sim.Program
	health         health
	program        programState
}

// nodeVersion changes whenever something happens that could change what is on a node, or what its agent knows of that.
type nodeVersion struct{ life, effects, hand, facts, pending int }

// restartVersion has the versions of everything that could make a restart of the agent write something.
type restartVersion struct {
	nodeVersion
	apiVersion uint64
	alive      string
}

// New returns a checker.
func New(c *history.Cluster, s *trials.Sender, j *invariant.Judge, connections *connection.Checker) *Checker {
	return &Checker{world: c.World, cluster: c, trials: s, judge: j, connections: connections,
		nodes: map[string]*nodeRecord{}}
}

func (c *Checker) recordOf(n *sim.Node) *nodeRecord {
	s := c.nodes[n.Name()]
	if s == nil {
		s = &nodeRecord{}
		c.nodes[n.Name()] = s
	}
	return s
}

// BeforeTold notes an event that an agent is about to receive.
func (c *Checker) BeforeTold(n *sim.Node, ev any) {
	c.recordHealthEvent(n, ev)
	switch ev.(type) {
	case datapath.PortEvent, datapath.LinkEvent, datapath.AddressEvent:
		c.recordOf(n).factEvents++
	}
}

// AfterSettle checks the health of all nodes, and the state of the quiet ones. A dry restart costs most, so it is tried
// on at most so many nodes, and on another one first each time.
func (c *Checker) AfterSettle(maxRestarts int) {
	nodes := c.world.Nodes()
	c.rotation++
	for i := range nodes {
		n := nodes[(i+c.rotation)%len(nodes)]
		c.Healthy(n, true)
		if c.cluster.StateOf(n) < history.Working {
			c.judge.Skip(desiredRule, invariant.Unsettled)
		} else if c.checkState(n) && maxRestarts > 0 && c.checkRestart(n) {
			maxRestarts--
		}
	}
}
