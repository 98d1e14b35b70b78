package judge

import (
	"cmp"
	"fmt"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// computedCause returns the reason why a connection is blocked or uncertain, for a Pod that a Cilium or Calico policy
// selects. The argument subject is that Pod, and the argument access is the result of evaluating the Pod's policies in
// direction d. The argument to is the connection's destination.
func (c *Judge) computedCause(d policy.Direction, subject *model.Pod, access policy.Access,
	to model.Destination) *facts.Cause {
	var ids []string
	for _, p := range subject.Policies(d) {
		if p.Computed || d == policy.Ingress { // clients with different NetworkPolicies share the cause
			ids = lists.Union(ids, p.ID)
		}
	}
	var why *facts.Cause
	switch open, decisive := access.Why(to.Port, to.Protocol); {
	case subject.Policies(d)[0].Tier == policy.Foreign:
		return c.doubtCause(d, subject, model.End{}, nil, nil)
	case subject.Of.IsAbsent():
		why = facts.Because(facts.Unknown, "%s may or may not select a Pod that is not in the input",
			lists.Summarize(ids))
	case !access.Possible.Has(to.Port, to.Protocol) && decisive != nil && decisive.Rule != nil:
		why = facts.Because(facts.Blocked, "A rule of %s denies this %s (computed)", decisive.Rule.Policy.ID, d)
	case !access.Possible.Has(to.Port, to.Protocol):
		why = facts.Because(facts.Blocked, "No rule of %s allows this %s (computed)", lists.Summarize(ids), d)
	case open != nil:
		why = facts.Because(facts.Unknown, "An %s rule of %s may or may not match: it depends on addresses, nodes or "+
			"a field that is not translated", d, open.Policy.ID)
	default:
		why = facts.Because(facts.Unknown, "Policies with the same order decide this differently: %s",
			lists.Summarize(ids))
	}
	why.Policies = ids
	key := fmt.Sprint(why.Key, ids)
	c.doubts[key] = cmp.Or(c.doubts[key], why)
	return c.doubts[key]
}
