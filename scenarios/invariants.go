package scenarios

import (
	"maps"
	"slices"

	"towtank/scenarios/check"
)

// maxInvariantReports is how many failures of one invariant are told after one step.
const maxInvariantReports = 5

type reportedFailure struct {
	id           int
	node, detail string
}

// checkInvariants checks what must hold whenever things have settled.
func (r *Runner) checkInvariants() { r.reportInvariants(r.tank.Invariants().AfterSettle()) }

func (r *Runner) reportInvariants(results []check.Result) {
	countByID := map[int]int{}
	for _, c := range results {
		if !c.OK {
			failure := reportedFailure{c.ID, c.Node, c.Detail}
			if r.reported[failure] {
				continue
			}
			r.reported[failure] = true
			r.failed++
			countByID[c.ID]++
			if countByID[c.ID] > maxInvariantReports {
				continue
			}
		}
		r.tank.Note("invariant", c.Detail)
		i := Invariant{ID: c.ID, Node: c.Node, After: r.line, OK: c.OK, Detail: c.Detail, Want: c.Want}
		if tank, ok := r.tank.(simulator); ok && c.Flow != nil {
			_, i.Trace, _ = tank.peek(*c.Flow) // without a trace the detail has to do
		}
		r.observer.Invariant(i)
	}
}

// end does what ends every file: everything is healed, settled and deleted, and nothing may be left.
func (r *Runner) end() error {
	// In a fixed order: the end of a connection is a packet.
	for _, name := range slices.Sorted(maps.Keys(r.streamsByName)) {
		r.streamsByName[name].Stop()
	}
	for _, name := range slices.Sorted(maps.Keys(r.conns)) {
		r.conns[name].Close()
	}
	r.reportInvariants(r.tank.Invariants().End(r.keep))
	return nil
}
