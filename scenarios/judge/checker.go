// Package judge checks the invariants, which are the rules that every scenario must satisfy without stating them. The
// README lists them, and the packages below invariant implement them. This package passes the events of a simulated
// world to each family of rules, and decides when each runs. Start with New and Checker.AfterSettle.
package judge

import (
	"net/netip"
	"slices"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/addresses"
	"towtank/scenarios/judge/invariant/connection"
	"towtank/scenarios/judge/invariant/dns"
	"towtank/scenarios/judge/invariant/frames"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/judge/invariant/policy"
	"towtank/scenarios/judge/invariant/records"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Checker applies all rules to one simulated cluster, a sim.World. Like the World, it is not safe for concurrent use.
type Checker struct {
	Cluster     *history.Cluster
	Judge       *invariant.Judge
	Policies    *policy.Checker
	Connections *connection.Checker
	Nodes       *node.Checker

	world    *sim.World
	answers  *dns.Checker
	frames   *frames.Checker
	moves    *addresses.Moves
	owners   *addresses.Owners
	tenants  *addresses.Tenants
	records  *records.Checker
	liveness *addresses.Liveness

	bandwidth    *connection.Bandwidth
	healthChecks *connection.HealthChecks
	podStarts    *connection.PodStarts

	effectCounts   map[*sim.Node]int // each node's number of effects at the last AtStep
	maxDryRestarts int               // the number of dry restarts that the next AfterSettle may try, if more than one
	lastChecked    worldVersion      // the version that the last AfterSettle has checked
	// lastOverdue is the version at which AfterAdvance last found the deadline passed. nextTrialsAt limits how often it
	// sends test connections.
	lastOverdue  worldVersion
	nextTrialsAt time.Duration
}

// trialInterval is the least time between two rounds of test connections while a fault lasts.
const trialInterval = 10 * time.Second

// worldVersion is a comparable value that changes whenever anything happens in the simulated cluster.
type worldVersion struct {
	events       uint64
	handVersions int
	// each node's reason for not being quiet; a node that has just become quiet may still miss events
	unquiet string
	valid   bool
}

// New returns a Checker for the simulated cluster w that reports to j. It installs the callbacks through which w passes
// frames and events to the Checker. The exception is w.AfterEffect, which the caller must set to a function that calls
// AtStep.
func New(w *sim.World, j *invariant.Judge) *Checker {
	h := history.New(w)
	sender := trials.NewSender(h, j)
	c := &Checker{Cluster: h, Judge: j, Policies: policy.New(h, sender, j), world: w, frames: frames.New(h, j),
		moves: addresses.NewMoves(h, j), records: records.New(h, sender, j), effectCounts: map[*sim.Node]int{}}
	c.owners, c.tenants = addresses.NewOwners(h, j), addresses.NewTenants(h, j)
	c.liveness = addresses.NewLiveness(h, j)
	c.answers = dns.New(h, sender, j, c.Policies)
	c.Connections = connection.New(h, sender, j, c.Policies)
	c.bandwidth = connection.NewBandwidth(c.Connections)
	c.healthChecks = connection.NewHealthChecks(c.Connections)
	c.podStarts = connection.NewPodStarts(c.Connections)
	c.Nodes = node.New(h, sender, j, c.Connections)

	w.BeforeTold = func(n *sim.Node, ev any) {
		c.Policies.BeforeTold(n, ev)
		c.answers.BeforeTold(n, ev)
		c.Nodes.BeforeTold(n, ev)
		c.moves.BeforeTold(n, ev)
		c.owners.BeforeTold(n, ev)
		c.liveness.BeforeTold(n, ev)
		c.podStarts.BeforeTold(n, ev)
		h.BeforeTold(n, ev)
	}
	w.Kube.AddObserver(func(e kube.Event) {
		c.answers.ObjectChanged(e)
		h.ObjectChanged(e)
		c.moves.ObjectChanged(e)
		c.owners.ObjectChanged(e)
		c.tenants.ObjectChanged(e)
		c.liveness.ObjectChanged(e)
		c.Connections.ObjectChanged(e)
	})
	w.OnFrame = func(from string, p *packet.Packet) {
		c.frames.Frame(from, p)
		c.owners.Frame(from, p)
		c.records.Frame(from, p)
	}
	w.OnUnauthenticated = c.frames.Unauthenticated
	w.OnArrival = c.arrived
	w.OnAnswer = c.answers.Answered
	w.OnQuery = c.answers.Queried
	w.OnProgramWrite = c.Nodes.ProgramWrites
	w.BeforeEffect = c.Nodes.BeforeEffect
	return c
}

func (c *Checker) arrived(f sim.Flow, seen netip.Addr, at netip.AddrPort) {
	if c.world.AfterEffect == nil {
		return
	}
	c.Policies.Arrived(f, seen, at)
	if c.Connections.Thorough {
		c.Connections.Arrived(f, seen, at)
	}
}

// AtStep checks the rules that must hold after every write of an agent, and returns the failures.
func (c *Checker) AtStep() []invariant.Result {
	c.answers.FollowDelays(false)
	for _, n := range c.world.Nodes() {
		if c.effectCounts[n] == n.Effects() {
			continue
		}
		c.effectCounts[n] = n.Effects()
		if e, ok := n.LastEffect(); ok {
			c.Connections.AtEffect(e)
			c.Policies.AtEffect(n, e)
			c.Nodes.CheckHealth(n, false)
		}
	}
	c.Policies.AtPodStart()
	c.podStarts.AtStep()
	return c.takeWithoutWant()
}

// takeWithoutWant returns the failures collected so far, and removes them from the Judge. It clears their field Want,
// which suggests the result that a scenario should expect of a connection. The suggestion would mislead, because these
// failures are not about a connection that the scenario has sent.
func (c *Checker) takeWithoutWant() []invariant.Result {
	results := c.Judge.Take()
	for i := range results {
		results[i].Want = ""
	}
	return results
}

// AfterStep records the faults and changes that a step of a scenario has caused. It must be called before time
// advances.
func (c *Checker) AfterStep() {
	c.Cluster.AfterStep()
	c.owners.AfterStep()
	c.liveness.AfterStep()
	c.answers.FollowDelays(false)
	if !c.liveness.Overdue() {
		c.Connections.Guarantee(nil)
	}
}

// AfterAdvance checks that the healthy nodes have worked around the faults that last (invariant 19), and returns the
// failures. It checks nothing before the deadline. Call it after time has advanced, and after AfterStep.
func (c *Checker) AfterAdvance() []invariant.Result {
	c.Cluster.RecordFaults()
	c.liveness.CheckShutdowns()
	if !c.checkLiveness() || !c.liveness.WorkloadsSettled() {
		return c.takeWithoutWant()
	}
	addresses.CheckCards(c.Cluster, c.Judge, c.liveness.Lag())
	c.lastOverdue = c.worldVersion()
	if c.world.Now() >= c.nextTrialsAt {
		c.nextTrialsAt = c.world.Now() + trialInterval
		c.Cluster.AfterSettle()
		c.Connections.WhileFaultLasts()
	}
	return c.takeWithoutWant()
}

// checkLiveness checks the addresses and the healthy nodes if a fault has lasted beyond the deadline, and reports
// whether that is so.
func (c *Checker) checkLiveness() bool {
	c.Cluster.RecordFaults() // A caller need not call AfterStep.
	c.Connections.Guarantee(c.liveness.Check())
	if !c.liveness.Overdue() {
		return false
	}
	c.Nodes.CheckHealthyNodes()
	return true
}

// AfterSettle checks the nodes, the addresses from pools, and a sample of connections, and returns the failures. It
// skips these checks if nothing has happened since the last call.
func (c *Checker) AfterSettle() []invariant.Result {
	c.answers.FollowDelays(true)
	if now := c.worldVersion(); now != c.lastChecked {
		c.lastChecked = now
		c.Cluster.AfterSettle()
		c.answers.AfterSettle()
		c.Nodes.AfterSettle(max(c.maxDryRestarts, 1))
		c.maxDryRestarts = 0
		addresses.Check(c.Cluster, c.Judge, c.liveness.Lag())
		addresses.CheckCards(c.Cluster, c.Judge, c.liveness.Lag())
		c.checkLiveness()
		c.moves.AfterSettle()
		c.owners.AfterSettle()
		c.tenants.AfterSettle()
		c.Connections.AfterSettle()
		c.Policies.AfterSettle()
		c.Nodes.CheckLeaks()
		addresses.CheckCapacity(c.Cluster, c.Judge, c.liveness.Lag())
		c.bandwidth.AfterSettle()
		c.healthChecks.AfterSettle()
		c.podStarts.AfterSettle()
	}
	return c.takeWithoutWant()
}

func (c *Checker) worldVersion() worldVersion {
	now := worldVersion{events: c.world.Events(), valid: true}
	for _, n := range c.world.Nodes() {
		now.handVersions += n.HandVersion()
		now.unquiet += n.Unquiet() + "\n"
	}
	return now
}

// Recording must be called before the scenario sends the connection f. The caller passes the connection's result to the
// returned function, which checks the nodes' flow log records (invariant 13).
func (c *Checker) Recording(f sim.Flow) func(sim.Result) { return c.records.Recording(f) }

// lastProbe returns an Observation of the connection that the simulator has sent last. f and r must be that connection
// and its result. lastProbe adds the path that the packets took.
func (c *Checker) lastProbe(f sim.Flow, r sim.Result) trials.Observation {
	return trials.Observation{Flow: f, Result: r, Journey: c.world.LastJourney()}
}

// Awaited checks the policy rules for domain names against the scenario's last connection f and its result r. If an
// agent has held back the connection's first packet, the caller must have waited until the agent released it.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) {
	if c.world.AfterEffect != nil {
		c.answers.Awaited(c.lastProbe(f, r))
	}
}

// Probed checks the scenario's last connection f and its result r, and returns the failures. It compares the result
// with the reference model only if nothing has happened since the last call of AfterSettle, or since a
// call of AfterAdvance after the deadline.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []invariant.Result {
	if f.Bind.IsValid() || !f.To.IsValid() || f.From.NS == nil {
		return nil
	}
	c.answers.CheckAgentPorts(f, r)
	version := c.worldVersion()
	switch o := c.lastProbe(f, r); {
	case f.HTTP || dns.ResemblesAgentFlow(f) || !c.world.CanPeek():
	case version != c.lastChecked && version == c.lastOverdue:
		c.Connections.Probed(o)
	case version != c.lastChecked:
		c.Connections.ProbedTooEarly(o)
	default:
		c.Connections.Probed(o)
		c.Policies.CheckOrphans(f.From)
	}
	return c.Judge.Take()
}

// Predict returns every result that the reference model allows for a new connection f; see connection.Checker.Predict.
// It returns nil if anything has happened since the last call of AfterSettle, while a fault lasts, and once a command
// has been typed on a node.
func (c *Checker) Predict(f sim.Flow) []sim.Result {
	isPlain := !f.Bind.IsValid() && f.To.IsValid() && f.From.NS != nil && !f.HTTP && !dns.ResemblesAgentFlow(f)
	isDisturbed := func(n *sim.Node) bool { return n.Commands() > 0 || !c.Cluster.Settled(n) }
	if !isPlain || !c.world.CanPeek() || c.worldVersion() != c.lastChecked || c.Cluster.FaultLasts() ||
		c.world.Lossy() || slices.ContainsFunc(c.world.Nodes(), isDisturbed) {
		return nil
	}
	return c.Connections.Predict(f)
}

// TypedCommandLosses returns the lost connections that the exemption typed-command has excused so far. The list has at
// most two for each node, and is sorted by node.
func (c *Checker) TypedCommandLosses() []connection.TypedCommandLoss {
	return c.Connections.TypedCommandLosses()
}

// End deletes the scenario's Kubernetes objects, checks that nothing is left on the nodes (invariant 6), and returns
// the failures. If keepObjects is set, it deletes nothing, and returns only the earlier failures that are still queued.
func (c *Checker) End(keepObjects bool) []invariant.Result {
	return append(node.End(c.Cluster, c, keepObjects), c.takeWithoutWant()...)
}

// EndFaults clears all injected faults, and advances the clock until the nodes have recovered. It also makes the next
// call of AfterSettle run even if nothing has changed, with no limit on the number of nodes that get a dry run of a
// restart. It implements node.Ender.
func (c *Checker) EndFaults() error {
	c.maxDryRestarts = len(c.world.Nodes())
	c.lastChecked = worldVersion{}
	c.world.ClearLoss()
	c.Cluster.AfterStep()
	err := c.Nodes.EndFaults()
	c.Cluster.AfterStep()
	return err
}

// Settle waits, up to a timeout, for the simulated cluster to finish its pending work. It implements node.Ender.
func (c *Checker) Settle() error { return c.Nodes.Settle() }

// Last runs the checks of AfterSettle a final time, before the scenario's objects are deleted, and returns the
// failures. It implements node.Ender.
func (c *Checker) Last() []invariant.Result { return c.AfterSettle() }

// RemoveContainers removes the containers that belong to no Pod. It implements node.Ender.
func (c *Checker) RemoveContainers() { c.world.RemoveContainers() }

// Empty checks that nothing is left on the nodes after the scenario's objects were deleted, and returns the failures.
// It implements node.Ender.
func (c *Checker) Empty() []invariant.Result {
	c.Nodes.CheckEmpty()
	return c.takeWithoutWant()
}
