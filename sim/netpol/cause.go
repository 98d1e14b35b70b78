package netpol

// Cause identifies one source of a possible denial: either one Deny rule of a ClusterNetworkPolicy, or the
// NetworkPolicies that isolate a Pod. The zero value means that the Pod is denied because it has terminated, or because
// it or its Namespace is unknown.
type Cause struct {
	// Policies has the sorted policies with their kind, as in "NetworkPolicy shop/db". It is empty if the subject fails
	// closed because its labels are unknown.
	Policies []string
	// Rule is the path of a ClusterNetworkPolicy's Deny rule, as in "egress[0]". It is empty if NetworkPolicies isolate
	// the subject.
	Rule string
}

// Causes returns every reason for which the connection c may be denied in direction d. There can be several reasons.
// For example, ClusterNetworkPolicies may have the same priority, or several Deny rules of one policy may match.
func (s *State) Causes(d Direction, c Connection) (causes []Cause) {
	j := s.judge(d, &c)
	for _, g := range j.denials {
		switch g.kind {
		case byClusterRule:
			causes = append(causes, j.denyCausesFrom(g)...)
		case isolated:
			var cause Cause
			for _, key := range j.isolatingPolicies() {
				cause.Policies = append(cause.Policies, "NetworkPolicy "+key)
			}
			causes = append(causes, cause)
		default:
			causes = append(causes, Cause{})
		}
	}
	return causes
}

// denyCausesFrom returns a Cause for the rule g, which is a Deny rule of a ClusterNetworkPolicy. It also returns a
// Cause for each later Deny rule of that policy that could deny the connection if the earlier Deny rules were removed.
func (j *evaluation) denyCausesFrom(g decidingRule) (causes []Cause) {
	rules := clusterRulesOf(j.s.ClusterPolicies[g.policy], j.d)
	for i := g.rule; i < len(rules); i++ {
		m := j.matches(&rules[i])
		if m == yes && rules[i].action != deny {
			break
		}
		if m != no && rules[i].action == deny {
			causes = append(causes, Cause{Policies: []string{"ClusterNetworkPolicy " + g.policy},
				Rule: ruleName(j.d, i)})
		}
	}
	return causes
}
