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

// applyDifferences has the switches as they should be in some differences, and as the real ones are in the others.
func applyDifferences(w *sim.World, all []*plan.Difference, repaired map[*plan.Difference]bool) {
	// A flow needs its group, and goes with it.
	for _, kind := range []datapath.Kind{datapath.KindGroup, datapath.KindFlow} {
		for _, d := range all {
			op := datapath.Op{Old: d.Object(), New: d.Is}
			if repaired[d] {
				op.New = d.Should
			}
			if op.Kind() == kind {
				w.Node(d.Node).Switch().ApplyBundle([]datapath.Op{op}) // a flow without its group is refused
			}
		}
	}
}

// Decisive names the differences of real nodes without which a connection would fare otherwise, "" if there are none.
// The function tries the connection, and reports whether it fares as it does with all of them.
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
	// What a node has comes first: another release may have a flow that does the job of one that it lacks.
	lacked := func(d *plan.Difference) bool { return d.Is == nil }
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

// dropCause is the cause of a connection that a difference of a real node or a policy stops, nil of any other.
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

// nodesAreUniform reports whether nodes are taken to treat Pods alike: nothing has happened to any.
func (c *Dialler) nodesAreUniform() bool { return c.Plan != nil && len(c.differences) == 0 }

// hasDifferences reports whether the switch of a node is not as its agent has written it.
func (c *Dialler) hasDifferences(node string) bool {
	return slices.ContainsFunc(c.differences, func(d *plan.Difference) bool { return d.Node == node })
}

// maxTestedDifferences is among how many differences of real nodes the decisive ones are looked for.
const maxTestedDifferences = 30
