package policy

import (
	"slices"
	"strings"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/netpol"
)

// judgeExplanation checks how the agent of node n explains a policy denial (invariant 11). The agent must name the same
// Pod, policies and rule as the reference model. r is the result of the denied flow f, and x is the connection as the
// policies saw it.
//
// The check is skipped while the node processes a change. The drop and the explanation may then come from different
// versions of the policies.
func (c *Checker) judgeExplanation(n *sim.Node, f sim.Flow, r sim.Result, x netpol.Connection) invariant.Verdict {
	h := c.statesOf(n)
	d := r.Denied.Direction
	l := h.lives[len(h.lives)-1]
	hasEarlierStates := len(h.lives) > 1 || len(l.undo) > 0
	if !n.AgentRuns() || !n.Idle() || n.Unquiet() != "" || hasEarlierStates || awaitsPeers(l) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	s := l.state(n.Name())
	causes := s.Causes(d, x)
	if len(causes) == 0 || s.Judge(d, x).NeedsPeers || s.MayExceedBudget(d, x) {
		return invariant.NotJudged(invariant.NoExpectation) // invariant 8 checks whether the drop itself is correct
	}
	stated, ok := n.Explain(r)
	subject := x.To.Pod
	named := stated.ToPod
	if d == netpol.Egress {
		subject = x.From.Pod
		named = stated.FromPod
	}
	agrees := func(cause netpol.Cause) bool {
		if !slices.Equal(slices.Sorted(slices.Values(stated.Policies)), cause.Policies) {
			return false
		}
		switch {
		case cause.Policies == nil:
			return strings.Contains(stated.Why, "are not known")
		case cause.Rule != "":
			return named == subject && strings.Contains(stated.Why, "denied by "+cause.Rule)
		}
		return named == subject && strings.HasPrefix(stated.Why, subject+" is isolated")
	}
	if ok && slices.ContainsFunc(causes, agrees) {
		return invariant.Decide(nil)
	}
	failure := invariant.Failf(n.Name(), "%s; the agent names Pod %q and %q, and says %q; want: %s", r.Denied, named,
		stated.Policies, stated.Why, s.Denial(d, x).Text)
	f.SPort = 0
	failure.Flow = &f
	failure.Cause = "reason"
	failure.Model = "netpol.State.Causes"
	return invariant.Decide(failure)
}
