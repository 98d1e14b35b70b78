package paths

import (
	"fmt"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/internal/try/facts"
	"towtank/internal/try/plan"
	"towtank/sim"
)

// simulatedDifferences returns the OpenFlow flows and groups in which real nodes differ from what their agents should
// have written, as recorded in plan p. It returns only the differences that the simulation reproduces. p may be nil.
func simulatedDifferences(p *plan.Plan) (out []*plan.Difference) {
	if p == nil {
		return nil
	}
	for i := range p.Real.Differences {
		if d := &p.Real.Differences[i]; d.Simulated {
			out = append(out, d)
		}
	}
	return out
}

// applyDifferences sets OpenFlow flows and groups in the simulated switches to either their wrong or their correct
// version. Each entry of differences describes a flow or group that is wrong on a real node. The entries in repairedSet
// get the correct version. All other entries get the wrong version, as the real node has it.
func applyDifferences(w *sim.World, differences []*plan.Difference, repairedSet map[*plan.Difference]bool) {
	// Groups come first, because a flow needs its group, and is deleted with it.
	for _, kind := range []datapath.Kind{datapath.KindGroup, datapath.KindFlow} {
		for _, d := range differences {
			op := datapath.Op{Old: d.Object(), New: d.Actual}
			if repairedSet[d] {
				op.New = d.Desired
			}
			if op.Kind() == kind {
				w.Node(d.Node).Switch().ApplyBundle([]datapath.Op{op}) // a flow without its group is refused
			}
		}
	}
}

// Decisive returns a description of the wrong OpenFlow flows and groups that are responsible for the result of a
// connection. Plan p lists the flows and groups that are wrong on real nodes, and the simulation w reproduces them.
// Decisive returns "" if correcting all of them leaves the result unchanged. If there are more than
// maxTestedDifferences, the description states only their total number.
//
// Decisive temporarily corrects flows and groups in the simulated switches, and calls the function sameResult after
// each change. That function must retry the connection, and report whether the result is still the original one.
func Decisive(w *sim.World, p *plan.Plan, sameResult func() bool) string {
	all := simulatedDifferences(p)
	repaired := map[*plan.Difference]bool{}
	for _, d := range all {
		repaired[d] = true
	}
	defer applyDifferences(w, all, nil)
	applyDifferences(w, all, repaired)
	if len(all) == 0 || sameResult() {
		return ""
	}
	if len(all) > maxTestedDifferences {
		return fmt.Sprintf("the switches differ in %d flows and groups from what their agents should have written",
			len(all))
	}
	// Objects that a node has are tested first, because another release may use such a flow in place of a missing one.
	lacked := func(d *plan.Difference) bool { return d.Actual == nil }
	present := slices.DeleteFunc(slices.Clone(all), lacked)
	missing := slices.DeleteFunc(slices.Clone(all), func(d *plan.Difference) bool { return !lacked(d) })
	var names []string
	for _, d := range slices.Concat(present, missing) {
		repaired[d] = false
		applyDifferences(w, all, repaired)
		repaired[d] = sameResult()
		if repaired[d] {
			names = append(names, d.String())
		}
	}
	return strings.Join(names, "; and ")
}

// dropCause returns the reason why the simulated connection f failed. The argument b is the result of one path that the
// connection can take. dropCause considers only two reasons: a wrong OpenFlow flow or group that was copied from a real
// node, and a policy. It returns nil if neither applies.
func (c *Dialler) dropCause(f sim.Flow, b sim.Branch) *facts.Cause {
	if b.Verdict == sim.OK || len(c.differences) == 0 {
		return c.policyDropCause(b)
	}
	why := Decisive(c.World, c.Plan, func() bool {
		now := c.dial(f)
		return !slices.ContainsFunc(now, func(x sim.Branch) bool { return x.Verdict == sim.OK }) ||
			slices.ContainsFunc(now, func(x sim.Branch) bool {
				return x.Verdict == b.Verdict && x.At == b.At && x.Cause == b.Cause
			})
	})
	if why == "" {
		return c.policyDropCause(b)
	}
	return facts.Because(facts.Unreached, "%s", why)
}

// nodesAreUniform reports whether all simulated nodes can be assumed to behave alike. The cluster must have been built
// from manifests (c.Plan) rather than by a scenario, and no switch may reproduce wrong flows or groups of a real node.
func (c *Dialler) nodesAreUniform() bool { return c.Plan != nil && len(c.differences) == 0 }

// hasDifferences reports whether the simulated switch of the named node reproduces wrong flows or groups of the real
// node, and so differs from what its agent has written.
func (c *Dialler) hasDifferences(node string) bool {
	return slices.ContainsFunc(c.differences, func(d *plan.Difference) bool { return d.Node == node })
}

// maxTestedDifferences limits how many wrong flows and groups of real nodes the function Decisive tests one by one for
// their effect on a connection. If there are more, Decisive reports only their number.
const maxTestedDifferences = 30
