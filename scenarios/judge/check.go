// Package judge checks the invariants, which are the rules that every scenario must satisfy without stating them. They
// are checked after every write of an agent, after the cluster has settled, and at the end of a scenario file. The
// README lists them, and the packages below scenarios/judge/invariant implement them.
//
// Start reading at [Checker] for the simulator, or at [Common] for other backends.
package judge

import (
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/node"
	"towtank/scenarios/judge/invariant/simulator"
	"towtank/sim"
)

// Result describes a violation of an invariant. Checks that pass return no Result.
type Result = invariant.Result

// Checker checks the invariants of one simulated world. These are the invariants that [Common] checks on every backend,
// plus those that need the simulator's internal state. Like the world, a Checker is not safe for concurrent use.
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

// AfterStep records the faults and changes that a scenario step has caused, for later checks. Call it after each step,
// before time advances.
func (c *Checker) AfterStep() { c.rules.AfterStep() }

// AfterSettle checks the invariants that must hold once the cluster has no pending work, and returns the violations. It
// checks the nodes' state, the addresses from pools, and a sample of connections. It skips these checks if nothing has
// happened since the last call.
func (c *Checker) AfterSettle() []Result { return c.rules.AfterSettle() }

// Recording prepares to check that the agents keep correct records of the connection f. Call it before opening the
// connection. Afterwards, call the returned function with the connection's result.
func (c *Checker) Recording(f sim.Flow) func(sim.Result) { return c.rules.Recording(f) }

// Awaited checks that a Pod can use an address as soon as it has received the address in a DNS answer. A later check,
// such as AfterSettle, returns any violation.
//
// Pass the simulated world's last connection and its result. Open that connection with sim.Flow.Patient set, so that it
// waits for any packet that an agent delays to enforce a rule with domain names.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) { c.rules.Awaited(f, r) }

// Probed checks the world's last connection f and its result r, and returns the violations. It compares the result with
// the prediction of package reference only if nothing has happened since the last AfterSettle.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []Result { return c.rules.Probed(f, r) }

// Clean returns a message for each way in which node n is not clean. A clean node has exactly its agent's desired
// state, and every object on it belongs to an existing Service, Egress, Pod or Node, or to the node itself.
func (c *Checker) Clean(n *sim.Node) []string { return node.Clean(c.Cluster, n) }

// End clears all injected faults, and deletes the workloads and the network objects, such as Services. It then checks
// that nothing is left on the nodes (invariant 6), and returns the violations. If keep is true, it only returns earlier
// violations that were not returned yet.
func (c *Checker) End(keep bool) []Result { return c.rules.End(keep) }

// EndFaults implements Ender. It clears all injected faults, starts everything that is stopped, and lets gossip
// converge.
func (c *Checker) EndFaults() error { return c.rules.EndFaults() }

// Settle implements Ender. It runs the simulated cluster until no work is pending, and returns an error if that takes
// too long.
func (c *Checker) Settle() error { return c.rules.Settle() }

// Last implements Ender. It runs the checks of AfterSettle once more, before End deletes the objects.
func (c *Checker) Last() []Result { return c.rules.Last() }

// RemoveContainers implements Ender. It removes the containers that belong to no Pod.
func (c *Checker) RemoveContainers() { c.rules.RemoveContainers() }

// Empty implements Ender. It returns a violation for each node that has leftover state. To find leftovers, it compares
// each node with its counterpart in a new world without workloads.
func (c *Checker) Empty() []Result { return c.rules.Empty() }
