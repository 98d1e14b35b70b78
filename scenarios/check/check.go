// Package check checks the invariants, which are the rules that every scenario must satisfy without stating them. They
// are checked after every write of an agent, after the cluster has settled, and at the end of a scenario file. The
// README lists them, and the packages below internal/scenarios/invariant implement them.
//
// Start reading at [Checker] for the simulator, or at [Common] for other backends.
package check

import (
	"towtank/internal/scenarios/invariant"
	"towtank/internal/scenarios/invariant/node"
	"towtank/internal/scenarios/invariant/simulator"
	"towtank/sim"
)

// Result describes a violation of an invariant. Checks that pass return no Result.
type Result = invariant.Result

// Checker checks the invariants of one simulated world: the invariants of [Common], and those that need the simulator's
// internal state. Like the world, it is not safe for concurrent use.
type Checker struct {
	Common
	rules *simulator.Checker
}

// New returns a Checker for w, and subscribes it to the world's frames and events.
func New(w *sim.World) *Checker {
	rules := simulator.New(w, &invariant.Judge{})
	return &Checker{Common: Common{Cluster: rules.Cluster}, rules: rules}
}

// Count returns the number of checks so far. A check is one invariant on one node, or on one packet.
func (c *Checker) Count() int { return c.rules.Judge.Tally().Total().Judged() }

// AtStep checks the invariants that must hold after every write of any agent. Call it from World.AfterEffect.
func (c *Checker) AtStep() []Result { return c.rules.AtStep() }

// AfterStep records the changes that a scenario step has made. Call it after each step, before time advances.
func (c *Checker) AfterStep() { c.rules.AfterStep() }

// AfterSettle checks the nodes, the addresses, and a sample of connections. If nothing has happened since the last
// call, nothing is checked again.
func (c *Checker) AfterSettle() []Result { return c.rules.AfterSettle() }

// Recording prepares to check the nodes' connection records of a probe. Call it before sending the probe f, and call
// the returned function with the probe's result.
func (c *Checker) Recording(f sim.Flow) func(sim.Result) { return c.rules.Recording(f) }

// Awaited checks the world's last probe, whose first packet was delayed until the agent sent that packet again. f is
// the probe, and r is its result. A later check returns any failure.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) { c.rules.Awaited(f, r) }

// Probed checks the result r of the world's last probe f. It compares r with the reference model only if nothing has
// happened since the last AfterSettle.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []Result { return c.rules.Probed(f, r) }

// Clean returns a message for each way in which node n is not clean. A clean node has exactly its agent's desired
// state, and every object on it belongs to an existing Service, Egress, Pod or Node, or to the node itself.
func (c *Checker) Clean(n *sim.Node) []string { return node.Clean(c.Cluster, n) }

// End deletes everything in the world, and checks that nothing is left on the nodes (invariant 6). If keep is set, it
// skips both.
func (c *Checker) End(keep bool) []Result { return c.rules.End(keep) }

// EndFaults implements Ender.
func (c *Checker) EndFaults() error { return c.rules.EndFaults() }

// Settle implements Ender.
func (c *Checker) Settle() error { return c.rules.Settle() }

// Last implements Ender.
func (c *Checker) Last() []Result { return c.rules.Last() }

// RemoveContainers implements Ender.
func (c *Checker) RemoveContainers() { c.rules.RemoveContainers() }

// Empty implements Ender. It compares every node with a node of a world that never had any workloads.
func (c *Checker) Empty() []Result { return c.rules.Empty() }
