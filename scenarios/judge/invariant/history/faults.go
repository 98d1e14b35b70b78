package history

import (
	"reflect"
	"slices"
	"time"

	"towtank/datapath/modes"
	"towtank/sim"
)

const (
	// recoveryTime is how long healthy nodes may take, beyond sim.Options.MemberTimeout, to work around a fault. With
	// the default timeout, the sum is 50 s. That covers a node that waits 40 s for a dead holder's Node to become not
	// Ready, and then for its turn.
	recoveryTime = 35 * time.Second
	// maxBackoff is the longest that an agent waits before it repeats a failed write, plus a margin.
	maxBackoff = 5*time.Minute + 15*time.Second
)

// faultHistory records when the faults of the nodes and of the network have last changed.
type faultHistory struct {
	byNode    map[*sim.Node]*nodeFaults
	partition [][]string // also has a group for each node that has lost its link
	lossy     bool
	nodeCount int // shows the removal of a machine, which is then no longer among the nodes
	changedAt time.Duration
	// rejoinedAt is the time by which the agents have found each other again after a partition or packet loss.
	rejoinedAt time.Duration
}

// nodeFaults records the faults of one node.
type nodeFaults struct {
	state     faultState
	changedAt time.Duration
	// backoffEndsAt is the time by which the agent has repeated all writes that an injected fault has made fail.
	backoffEndsAt  time.Duration
	lostNATRules   bool // see Cluster.LostNATRules
	awaitsNATRules bool // see Cluster.AwaitsNATRules
	lacks          lacks
}

// faultState is a comparable value that changes whenever a fault of a node begins or ends.
type faultState struct {
	up, agentRuns, switchUp, watchHeld, writesFail, faulty bool
	life, handVersion, commands                            int
	skew                                                   time.Duration
}

// RecordFaults notes the faults that have begun or ended since the last call. If a fault has ended while time advanced,
// the recorded time is too late, which only postpones the deadline.
func (c *Cluster) RecordFaults() {
	w := c.World
	f := &c.faults
	now := w.Now()
	partition := w.Partition()
	for _, n := range w.Nodes() {
		if n.HasLostLink() {
			partition = append(slices.Clip(partition), []string{n.Name()})
		}
	}
	if !reflect.DeepEqual(partition, f.partition) || w.Lossy() != f.lossy {
		if f.partition != nil || f.lossy {
			f.rejoinedAt = now + max(w.Options().MemberRejoin, announcementInterval)
		}
		f.partition = partition
		f.lossy = w.Lossy()
		f.changedAt = now
	}
	if count := len(w.Nodes()); count != f.nodeCount {
		f.nodeCount = count
		f.changedAt = now
	}
	for _, n := range w.Nodes() {
		record := c.faultsOf(n)
		state := faultState{up: n.Up(), agentRuns: n.AgentRuns(), switchUp: n.SwitchUp(), watchHeld: n.WatchHeld(),
			writesFail: n.WritesFail(), faulty: n.Faulty(), life: n.Life(), handVersion: n.HandVersion(),
			commands: n.Commands(), skew: n.Clock() - now}
		if state.writesFail || record.state.writesFail {
			record.backoffEndsAt = now + maxBackoff
		}
		record.lostNATRules = c.LostNATRules(n) || (state.commands != record.state.commands && !hasNATRules(n))
		record.awaitsNATRules = record.awaitsNATRules && !hasStarted(n)
		if state != record.state {
			record.state = state
			record.changedAt = now
			f.changedAt = now
		}
	}
	c.recordLacks()
}

func (c *Cluster) faultsOf(n *sim.Node) *nodeFaults {
	if c.faults.byNode[n] == nil {
		c.faults.byNode[n] = &nodeFaults{}
	}
	return c.faults.byNode[n]
}

// Deadline returns how long after a change the healthy nodes must serve again, although a fault lasts.
func (c *Cluster) Deadline() time.Duration { return c.World.Options().MemberTimeout + recoveryTime }

// AgentGrace returns how long a holder keeps its addresses while its agent is silent and its switch forwards. Zero
// means that sim.Options.MemberTimeout applies.
func (c *Cluster) AgentGrace() time.Duration { return c.World.Options().AgentGrace }

// FaultsUnchangedFor returns how long all faults of the nodes and of the network have been as they are now. It returns
// zero while links lose frames, and while agents may still be looking for each other after a partition.
func (c *Cluster) FaultsUnchangedFor() time.Duration {
	now := c.World.Now()
	if c.World.Lossy() || now < c.faults.rejoinedAt {
		return 0
	}
	return now - c.faults.changedAt
}

// HealthyFor reports whether node n is healthy, and has had no fault of its own for at least the duration d.
func (c *Cluster) HealthyFor(n *sim.Node, d time.Duration) bool {
	now := c.World.Now()
	return c.Healthy(n) && now-c.faultsOf(n).changedAt >= d && now >= c.faults.rejoinedAt && !c.World.Lossy()
}

// Healthy reports whether node n has no fault, and reaches the API server, its routers, all external hosts and most
// nodes. Unlike Settled, it does not depend on whether the agent has finished its work.
func (c *Cluster) Healthy(n *sim.Node) bool {
	return !n.Faulty() && c.Trusted(n) && n.Online() && c.ReachesExternals(n) && !c.CutOff(n) && !c.LacksAnyWay(n)
}

// MayBackOff reports whether the agent of node n may still be waiting before it takes an address. An agent waits after
// an injected fault has made a write fail. It also waits during and after a loss of the API server or of a router.
func (c *Cluster) MayBackOff(n *sim.Node) bool {
	record := c.faultsOf(n)
	return c.World.Now() < max(record.backoffEndsAt, record.lacks.probationEndsAt)
}

// ReachesExternals reports whether no partition separates node n from an external host.
func (c *Cluster) ReachesExternals(n *sim.Node) bool {
	separated := func(x *sim.External) bool { return !c.World.Reachable(n.Name(), x.Name()) }
	return !slices.ContainsFunc(c.World.Externals(), separated)
}

// Connected reports whether the nodes a and b can exchange frames. With the userspace datapath, a node has no network
// while its switch is down.
func (c *Cluster) Connected(a, b *sim.Node) bool {
	hasUplinks := (a.SwitchUp() && b.SwitchUp()) || c.World.Options().Datapath == modes.KernelDatapath
	return a.Up() && b.Up() && hasUplinks && c.World.Reachable(a.Name(), b.Name())
}

// CutOff reports whether node n reaches at most half of the nodes that are powered on, counting itself.
func (c *Cluster) CutOff(n *sim.Node) bool {
	up := 0
	reached := 0
	for _, other := range c.World.Nodes() {
		if other.Up() {
			up++
		}
		if c.Connected(n, other) {
			reached++
		}
	}
	return 2*reached <= up
}

// HealthyNodes returns the healthy nodes. It returns nil if it is unclear which side of a partition is at fault: the
// nodes that are not cut off must reach each other, and none of the rest.
func (c *Cluster) HealthyNodes() []*sim.Node {
	nodes := c.World.Nodes()
	if c.faults.partition != nil {
		majority := slices.DeleteFunc(slices.Clone(nodes), c.CutOff)
		for _, a := range majority {
			unclear := func(b *sim.Node) bool { return c.Connected(a, b) != slices.Contains(majority, b) }
			if slices.ContainsFunc(nodes, unclear) {
				return nil
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n *sim.Node) bool { return !c.Healthy(n) })
}

// FaultLasts reports whether the network is partitioned, or any node has a fault.
func (c *Cluster) FaultLasts() bool {
	hasFault := func(n *sim.Node) bool { return n.Faulty() || c.LacksAnyWay(n) }
	return c.faults.partition != nil || slices.ContainsFunc(c.World.Nodes(), hasFault)
}
