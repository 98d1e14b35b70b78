// Package node checks the state of each node: that it matches the agent's desired state and leaves other software's
// state alone (invariants 1 and 2), that nothing is left at the end (6), and that readiness, CNI STATUS and CNI CHECK
// are truthful (9 and 10). Start with Checker.AfterSettle.
//
// Package invariant defines the common terms. In this package, an object on a node is a flow, a port, a route or a
// similar piece of configuration. It is foreign if software other than Towtank has installed it.
package node

import (
	"towtank/agent/boundary"
	"towtank/datapath"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
)

var (
	desiredRule = invariant.NewRule(1, "desired-state", "A node has exactly its agent's desired state.")
	restartRule = invariant.NewRule(1, "clean-restart",
		"A new agent with the same objects as the running one would write nothing, whichever watch syncs last.")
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

// Checker checks each node of one simulated cluster: the objects that are installed on it, and the readiness and CNI
// STATUS that it reports.
type Checker struct {
	world       *sim.World
	cluster     *history.Cluster
	trials      *trials.Sender
	judge       *invariant.Judge
	connections *connection.Checker

	nodes    map[string]*nodeRecord
	rotation int
	// dryRestarts counts the dry runs of restarts, to choose the watch that syncs last.
	dryRestarts int
}

// nodeRecord is the state that the checker keeps for one node between checks.
type nodeRecord struct {
	comparedAt     nodeVersion    // the version at the last checkState
	dryRestartedAt restartVersion // the version at the last dry restart
	foreign        []string
	handVersion    int
	known          bool // comparedAt, foreign and handVersion are set
	// counts the link, address and port events that the agent has received, and the writes of a sim.Program
	factEvents int
	health     health
	program    programState
	// mayRemoveKubeProxy is set if, since the last comparison, the agent has written while it was allowed to remove the
	// objects of kube-proxy.
	mayRemoveKubeProxy bool
}

// nodeVersion is a comparable value that changes whenever the state of a node, or the agent's knowledge of it, may have
// changed.
type nodeVersion struct{ life, effects, hand, facts, pending int }

// restartVersion is a comparable value that changes whenever a dry run of an agent's restart may have a different
// result.
type restartVersion struct {
	nodeVersion
	apiVersion uint64
	alive      string
}

// New returns a Checker that reports to j.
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

// BeforeTold must be called before the agent of node n receives the event ev. It records the events that affect the
// expected health or state of the node.
func (c *Checker) BeforeTold(n *sim.Node, ev any) {
	c.recordHealthEvent(n, ev)
	switch e := ev.(type) {
	case *boundary.CNIRequest:
		if e.Verb == boundary.CNICheck {
			c.watchCNICheck(n, e)
		}
	case datapath.PortEvent, datapath.LinkEvent, datapath.AddressEvent:
		c.recordOf(n).factEvents++
	}
}

// AfterSettle must be called after the cluster has settled. It checks the readiness and CNI STATUS of all nodes. It
// also checks the installed objects of the nodes that have no fault and reach the API server.
//
// The most expensive check is a dry run of an agent's restart. The dry run is done on at most maxRestarts nodes, which
// rotate between calls.
func (c *Checker) AfterSettle(maxRestarts int) {
	nodes := c.world.Nodes()
	c.rotation++
	for i := range nodes {
		n := nodes[(i+c.rotation)%len(nodes)]
		c.CheckHealth(n, true)
		if c.cluster.StateOf(n) < history.Working {
			c.judge.Record(desiredRule, invariant.NotJudged(invariant.Unsettled))
		} else if c.checkState(n) && maxRestarts > 0 && c.checkRestart(n) {
			maxRestarts--
		}
	}
}
