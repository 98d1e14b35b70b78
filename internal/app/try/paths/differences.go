package paths

import (
	"fmt"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/internal/app/try/facts"
	"towtank/internal/app/try/plan"
	"towtank/sim"
)

// simulatedDifferences returns the deviations of real nodes' flows and groups that the simulation of p reproduces.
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

// applyDifferences writes the flow or group of each given difference to its simulated switch: the correct version if
// the difference is in repaired, and otherwise the version that the real node has.
func applyDifferences(w *sim.World, all []*plan.Difference, repaired map[*plan.Difference]bool) {
	// Groups come first, because a flow needs its group, and is deleted with it.
	for _, kind := range []datapath.Kind{datapath.KindGroup, datapath.KindFlow} {
		for _, d := range all {
			op := datapath.Op{Old: d.Object(), New: d.Actual}
			if repaired[d] {
				op.New = d.Desired
			}
			if op.Kind() == kind {
				w.Node(d.Node).Switch().ApplyBundle([]datapath.Op{op}) // a flow without its group is refused
			}
		}
	}
}

// Decisive describes the deviations of real nodes' flows and groups that change the result of a connection, or returns
// "" if none do. sameResult must retry the connection, and report whether its result is the same as with all deviations
// in place.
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

// dropCause returns the cause if a deviation of a real node or a policy stopped b, a branch of f. Otherwise it returns
// nil.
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

// nodesAreUniform reports whether all nodes can be assumed to behave alike: the cluster was built from a plan, and no
// switch reproduces a deviation of a real node.
func (c *Dialler) nodesAreUniform() bool { return c.Plan != nil && len(c.differences) == 0 }

// hasDifferences reports whether the switch of node deviates from what its agent has written.
func (c *Dialler) hasDifferences(node string) bool {
	return slices.ContainsFunc(c.differences, func(d *plan.Difference) bool { return d.Node == node })
}

// maxTestedDifferences is the most differences that Decisive tests individually. Above it, Decisive reports only their
// number.
const maxTestedDifferences = 30
