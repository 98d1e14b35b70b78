package netpol

// Cause is one ground on which a connection may be denied.
type Cause struct {
	// Policies are sorted, and have their kind: "NetworkPolicy shop/db". There are none if the subject is closed
	// because its labels are not known.
	Policies []string
	// Rule is the path of the Deny of a ClusterNetworkPolicy, as in "egress[0]". It is empty if NetworkPolicies isolate
	// the subject.
	Rule string
}

// Causes returns the grounds on which a direction may deny a connection. There are several if ClusterNetworkPolicies
// have the same priority, or if several Deny rules of one match before any of its other rules does.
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

// denyCausesFrom returns a Deny that matches, and the later ones of its policy that would deny the connection without it.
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
