// Package check checks the invariants that hold in every scenario without being written: what must be true of a world
// after it has settled, after every write of an agent, and at the end of a file. The README lists them.
package check

import (
	"towtank/internal/invariant"
	"towtank/internal/invariant/node"
	"towtank/internal/invariant/simulator"
	"towtank/sim"
)

// Result is what became of one check. Only failures are returned.
type Result = invariant.Result

// Checker checks the invariants of one world: those that hold everywhere, and those for which one has to look into a
// simulator. It is for one goroutine, as the world is.
type Checker struct {
	Common
	rules *simulator.Checker
}

// New returns a checker of a world, which from then on tells it of frames and events.
func New(w *sim.World) *Checker {
	rules := simulator.New(w, &invariant.Judge{})
	return &Checker{Common: Common{Cluster: rules.Cluster}, rules: rules}
}

// Count returns how many checks were made so far: a check is one invariant on one node, or one packet.
func (c *Checker) Count() int { return c.rules.Judge.Tally().Total().Judged() }

// AtStep checks what must hold after every write of any agent. Call it from World.AfterEffect.
func (c *Checker) AtStep() []Result { return c.rules.AtStep() }

// AfterStep lets the Checker see what a step of a scenario has changed, before time passes.
func (c *Checker) AfterStep() { c.rules.AfterStep() }

// AfterSettle checks the nodes, the addresses, and a sample of connections. If nothing has happened since the last
// call, nothing is checked again.
func (c *Checker) AfterSettle() []Result { return c.rules.AfterSettle() }

// Recording is called before a probe is sent, and returns the function to call with its result.
func (c *Checker) Recording(f sim.Flow) func(sim.Result) { return c.rules.Recording(f) }

// Awaited judges the world's last probe, which has waited until the agent sent its first packet again.
func (c *Checker) Awaited(f sim.Flow, r sim.Result) { c.rules.Awaited(f, r) }

// Probed compares the world's last probe with the reference model, if nothing has happened since the last AfterSettle.
func (c *Checker) Probed(f sim.Flow, r sim.Result) []Result { return c.rules.Probed(f, r) }

// Clean returns what is wrong with a node that is to be clean: it must have exactly the desired state, and every object
// must belong to a Service, Egress, Pod or Node that exists, or to the node itself.
func (c *Checker) Clean(n *sim.Node) []string { return node.Clean(c.Cluster, n) }

// End checks invariant 6. Unless keep is set, it deletes everything in the world.
func (c *Checker) End(keep bool) []Result { return c.rules.End(keep) }

// EndFaults implements Ender.
func (c *Checker) EndFaults() error { return c.rules.EndFaults() }

// Settle implements Ender.
func (c *Checker) Settle() error { return c.rules.Settle() }

// Last implements Ender.
func (c *Checker) Last() []Result { return c.rules.Last() }

// RemoveContainers implements Ender.
func (c *Checker) RemoveContainers() { c.rules.RemoveContainers() }

// Empty implements Ender: every node is compared with one of a world in which nothing ever was.
func (c *Checker) Empty() []Result { return c.rules.Empty() }
