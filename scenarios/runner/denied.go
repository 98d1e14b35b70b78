package runner

import (
	"slices"

	"towtank/sim"
)

// checkDenied fails the step s unless network policies deny the connections d, which got no reply, at every endpoint.
// It consults the reference model of policies, because real nodes do not report why they drop a packet.
func (r *Runner) checkDenied(s *Step, d dialled) {
	denial := r.explainer.denial(d.from, d.to, d.flow)
	denied := denial.Sure
	if s.Got.Cause == sim.CauseDenied {
		denied = denial.Maybe
	}
	switch {
	case denial.Maybe == 0:
		s.fail("there was no reply, but no policy denies it")
	case denied < denial.Endpoints:
		s.fail("there was no reply, but policies certainly deny only %d of %d endpoints", denied, denial.Endpoints)
		s.Partly = true
	case slices.ContainsFunc(d.results, hasArrived):
		s.fail("there was no reply, but the request arrived")
		s.Partly = true
	}
}
