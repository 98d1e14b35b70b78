package runner

import (
	"maps"
	"slices"

	"towtank/scenarios/judge/invariant"
)

// maxInvariantReports is the maximum number of failures that are reported for one invariant in one round of checks.
const maxInvariantReports = 5

type reportedFailure struct {
	id           int
	node, detail string
}

// checkInvariants checks the invariants that must hold after every settle step, and reports the violations to the
// Observer.
func (r *Runner) checkInvariants() { r.reportInvariants(r.tank.Invariants().AfterSettle()) }

// checkLiveness checks the invariants that must hold while a fault lasts, and reports the violations to the Observer.
// Only the simulator has these invariants.
func (r *Runner) checkLiveness() {
	if tank, simulated := r.tank.(simulator); simulated && tank.checker != nil {
		r.reportInvariants(tank.checker.AfterAdvance())
	}
}

// reportInvariants passes the results of invariant checks to the Observer, and counts the failures. It omits failures
// that were already reported. One call reports at most maxInvariantReports failures of each invariant.
func (r *Runner) reportInvariants(results []invariant.Result) {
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
		i.Symptom = c.Symptom
		if tank, ok := r.tank.(simulator); ok && c.Flow != nil {
			_, i.Trace, _ = tank.peek(*c.Flow) // on an error, report the failure without a trace
			if report := r.opts.ViolatedBy; report != nil {
				if probe, ok := tank.asProbe(*c.Flow); ok {
					report(probe)
				}
			}
		}
		r.observer.Invariant(i)
	}
}

// end stops all streams and connections, and runs the cleanup and the checks at the end of a file (see Invariants.End).
func (r *Runner) end() error {
	r.stopStreams()
	// Sort the names for determinism, because closing a connection sends a packet.
	for _, name := range slices.Sorted(maps.Keys(r.conns)) {
		r.conns[name].Close()
	}
	r.reportInvariants(r.tank.Invariants().End(r.keep))
	return nil
}
