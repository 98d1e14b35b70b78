package gate

import (
	"slices"

	"towtank/internal/try/facts"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// A Pod is assumed for each selector that matches nothing. If a change makes the rule select a real workload instead,
// the selector was wrong, and the assumed Pod's loss of access is not a real loss.

// replacement identifies a policy rule whose selector was corrected between two versions of the manifests. The old
// selector matched no Pod of the manifests, so Towtank invented a matching Pod to test the rule. The new selector
// matches a real workload.
//
// The field "assumed" is the name of the invented Pod, "policy" is the ID of the policy, and "direction" is the
// direction of the rule.
type replacement struct {
	assumed, policy string
	direction       policy.Direction
}

func findReplacements(before, after *facts.Facts) map[replacement]bool {
	out := map[replacement]bool{}
	now := map[string][]*policy.Policy{}
	for _, p := range after.Enforced {
		now[p.ID] = append(now[p.ID], p)
	}
	for _, p := range before.Enforced {
		for d, rules := range p.Rules {
			for _, was := range rules {
				assumed := assumedIn(before, was)
				for _, q := range now[p.ID] {
					isSuccessor := func(is *policy.Rule) bool { return selectsNewRealPod(after, rules, was, is) }
					if assumed == nil || !slices.ContainsFunc(q.Rules[d], isSuccessor) {
						continue
					}
					for _, name := range assumed {
						out[replacement{name, p.ID, policy.Direction(d)}] = true
					}
				}
			}
		}
	}
	return out
}

// assumedIn returns the names of the Pods that are assumed to exist because a selector of the allow rule r matches no
// Pod of the manifests.
func assumedIn(f *facts.Facts, r *policy.Rule) (names []string) {
	for _, s := range r.Pods {
		var found []string
		for i := range f.SelectedBy(&policy.Rule{Pods: []*policy.Selector{s}}).All() {
			w := f.EveryPod[i].Of
			if w.Assumed == nil || w.IsOtherNamespacePod() || w.IsDNS() || r.Action != policy.Allow {
				found = nil
				break
			}
			found = append(found, w.Name)
		}
		names = append(names, found...)
	}
	return names
}

// selectsNewRealPod reports whether newRule is an edited version of oldRule that selects an additional Pod of the
// manifests. Policy rules have no names, so two rules count as versions of each other if they have the same action, and
// the same index or the same ports.
//
// oldRules has the policy's rules before the edit. A Pod does not count as additional if one of these rules selected it
// for the same ports, because that rule may only have moved.
func selectsNewRealPod(after *facts.Facts, oldRules []*policy.Rule, oldRule, newRule *policy.Rule) bool {
	hasSamePorts := len(newRule.Ports) > 0 && slices.Equal(newRule.Ports, oldRule.Ports)
	if newRule.Action != oldRule.Action || (newRule.Index != oldRule.Index && !hasSamePorts) {
		return false
	}
	for i := range after.SelectedBy(newRule).All() {
		p := after.EveryPod[i]
		isSelected := func(s *policy.Selector) bool { return s.Matches(p.View) }
		hadIt := func(r *policy.Rule) bool {
			return (r == oldRule || slices.Equal(r.Ports, newRule.Ports)) && slices.ContainsFunc(r.Pods, isSelected)
		}
		if p.Of.Assumed == nil && !slices.ContainsFunc(oldRules, hadIt) {
			return true
		}
	}
	return false
}

// isReplaced reports whether the client "from", or the target of l, is a Pod that Towtank invented for a selector which
// has since been corrected. The old selector matched no Pod of the manifests, and the new one matches a real workload.
// The selector must be in a policy that applies to the other end of the connection.
func (c *comparison) isReplaced(from *model.Client, l *facts.Line) bool {
	has := func(assumed, subject *model.Workload, d policy.Direction) bool {
		return assumed != nil && subject != nil && len(subject.Pods) > 0 &&
			slices.ContainsFunc(subject.Pods[0].Policies(d), func(p *policy.Policy) bool {
				return c.replaced[replacement{assumed.Name, p.ID, d}]
			})
	}
	return has(from.Workload, l.Workload, policy.Ingress) || has(l.Workload, from.Workload, policy.Egress) ||
		slices.ContainsFunc(l.Backends, func(b facts.Backend) bool { return has(from.Workload, b.Of, policy.Ingress) })
}
