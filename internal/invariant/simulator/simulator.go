// Package simulator applies all rules to a simulated world. It passes the world's events to each family of rules, and
// says when they check.
package simulator

import (
	"net/netip"

	"towtank/internal/invariant"
	"towtank/internal/invariant/addresses"
	"towtank/internal/invariant/connection"
	"towtank/internal/invariant/dns"
	"towtank/internal/invariant/frames"
	"towtank/internal/invariant/history"
	"towtank/internal/invariant/node"
	"towtank/internal/invariant/policy"
	"towtank/internal/invariant/records"
	"towtank/internal/invariant/trials"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// Checker checks one world. It is for one goroutine, as the world is.
type Checker struct {
	Cluster     *history.Cluster
	Judge       *invariant.Judge
	Policies    *policy.Checker
	Connections *connection.Checker
	Nodes       *node.Checker

	world   *sim.World
	answers *dns.Checker
	frames  *frames.Checker
	moves   *addresses.Moves
	owners  *addresses.Owners
	tenants *addresses.Tenants
	records *records.Checker

	effectCounts   map[*sim.Node]int // as of the last step
	maxDryRestarts int               // how many agents the next settle may restart dry
	lastChecked    worldVersion      // of the last AfterSettle
}

// worldVersion changes whenever anything happens in the world.
type worldVersion struct {
	events       uint64
	handVersions int
	unquiet      string // why each node is not quiet: one that is again has not heard yet what it missed
	valid        bool
}

// New returns a checker that gets the frames and events of a world from now on. The caller sets World.AfterEffect.
func New(w *sim.World, j *invariant.Judge) *Checker {
	h := history.New(w)
	sender := trials.NewSender(h, j)
	c := &Checker{Cluster: h, Judge: j, Policies: policy.New(h, sender, j), world: w, frames: frames.New(h, j),
		moves: addresses.NewMoves(h, j), records: records.New(h, sender, j), effectCounts: map[*sim.Node]int{}}
	c.owners, c.tenants = addresses.NewOwners(h, j), addresses.NewTenants(h, j)
	c.answers = dns.New(h, sender, j, c.Policies)
	c.Connections = connection.New(h, sender, j, c.Policies)
	c.Nodes = node.New(h, sender, j, c.Connections)

	w.BeforeTold = func(n *sim.Node, ev any) {
		c.Policies.BeforeTold(n, ev)
		c.answers.BeforeTold(n, ev)
		c.Nodes.BeforeTold(n, ev)
		c.moves.BeforeTold(n, ev)
		c.owners.BeforeTold(n, ev)
		h.BeforeTold(n, ev)
	}
	w.Kube.AddObserver(func(e kube.Event) {
		c.answers.ObjectChanged(e)
		h.ObjectChanged(e)
		c.moves.ObjectChanged(e)
		c.owners.ObjectChanged(e)
		c.tenants.ObjectChanged(e)
	})
	w.OnFrame = func(from string, p *packet.Packet) {
		c.frames.Frame(from, p)
		c.owners.Frame(from, p)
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

// AtStep checks what must hold after every write of any agent.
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
			c.Nodes.Healthy(n, false)
		}
	}
	c.Policies.AtStart()
	return c.takeWithoutWant()
}

// takeWithoutWant returns failures that are not about a scenario's probe, and so say nothing about what one should expect.
func (c *Checker) takeWithoutWant() []invariant.Result {
	results := c.Judge.Take()
	for i := range results {
		results[i].Want = ""
	}
	return results
}

// AfterStep notes what a step of a scenario has changed, before time passes.
func (c *Checker) AfterStep() {
	c.Cluster.AfterStep()
	c.owners.AfterStep()
	c.answers.FollowDelays(false)
}

// AfterSettle checks the nodes, the addresses, and a sample of connections, unless nothing has happened since the last
// call.
func (c *Checker) AfterSettle() []invariant.Result {
	c.answers.FollowDelays(true)
	if now := c.worldVersion(); now != c.lastChecked {
		c.lastChecked = now
		c.Cluster.AfterSettle()
		c.answers.AfterSettle()
		c.Nodes.AfterSettle(max(c.maxDryRestarts, 1))
		c.maxDryRestarts = 0
		addresses.Check(c.Cluster, c.Judge)
		c.moves.AfterSettle()
		c.owners.AfterSettle()
		c.tenants.AfterSettle()
		c.Connections.AfterSettle()
		c.Policies.AfterSettle()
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

// Recording is called before a probe is sent, and returns the function to call with its result.
func (c *Checker) Recording(f sim.Flow) func(sim.Result) { return c.records.Recording(f) }

// lastProbe returns the observation of the probe that the world has sent last.
func (c *Checker) lastProbe(f sim.Flow, r sim.Result) trials.Observation {
	return trials.Observation{Flow: f, Result: r, Journey: c.world.LastJourney()}
}

// Awaited judges the last probe, which has waited until the agent sent its first packet again.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) {
	if c.world.AfterEffect != nil {
		c.answers.Awaited(c.lastProbe(f, r))
	}
}

// Probed compares the last probe with the reference model, if nothing has happened since the last AfterSettle.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []invariant.Result {
	if f.Bind.IsValid() || !f.To.IsValid() || f.From.NS == nil {
		return nil
	}
	c.answers.Impersonates(f, r)
	switch o := c.lastProbe(f, r); {
	case f.HTTP || dns.MayBeAgents(f) || !c.world.CanPeek():
	case c.worldVersion() != c.lastChecked:
		c.Connections.ProbedTooEarly(o)
	default:
		c.Connections.Probed(o)
		c.Policies.Orphans(f.From)
	}
	return c.Judge.Take()
}

// End checks invariant 6. Unless keep is set, it deletes everything in the world.
func (c *Checker) End(keep bool) []invariant.Result {
	return append(node.End(c.Cluster, c, keep), c.takeWithoutWant()...)
}

// EndFaults implements node.Ender.
func (c *Checker) EndFaults() error {
	c.maxDryRestarts = len(c.world.Nodes())
	c.lastChecked = worldVersion{}
	c.world.ClearLoss()
	c.Cluster.AfterStep()
	return c.Nodes.EndFaults()
}

// Settle implements node.Ender.
func (c *Checker) Settle() error { return c.Nodes.Settle() }

// Last implements node.Ender.
func (c *Checker) Last() []invariant.Result { return c.AfterSettle() }

// RemoveContainers implements node.Ender.
func (c *Checker) RemoveContainers() { c.world.RemoveContainers() }

// Empty implements node.Ender.
func (c *Checker) Empty() []invariant.Result {
	c.Nodes.Empty()
	return c.takeWithoutWant()
}
