package policies

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/policies/rule"
	"towtank/agent/unit"
)

// Explain returns the reason why policies have recently denied the connection d. It uses the current policies, which
// may have changed since.
func (e *enforcer) Explain(d rule.Drop) rule.Reason {
	r := rule.Reason{From: e.podAt(d.From), To: e.podAt(d.To), Why: "the policies have changed since"}
	subject := [...]string{r.From, r.To}[d.Direction]
	switch d.By {
	case rule.Closed:
		r.Why = "the labels of the Pod or of its Namespace are not known, so that no policy can allow it"
	case rule.Isolated:
		var rules []string
		for _, name := range e.selectedBy.Get(localMember(subject)) {
			if !e.scopes.Get(name).isolates[d.Direction] {
				continue
			}
			r.First = cmp.Or(r.First, refOf(name))
			r.Policies = append(r.Policies, displayName(name))
			if p := e.compiled.Get(name); p != nil {
				rules = append(rules, describeRules(name, p, d.Direction)...)
			}
		}
		const maxShown = 8
		if len(rules) > maxShown {
			rules = append(rules[:maxShown], fmt.Sprintf("%d more rules", len(rules)-maxShown))
		}
		if x, over := e.overBudget.Lookup(namespaceOf(subject)); over {
			r.Why = x.String()
		} else if len(rules) > 0 {
			r.Why = subject + " is isolated, and the connection matches none of: " + strings.Join(rules, "; ")
		} else if len(r.Policies) > 0 {
			r.Why = fmt.Sprintf("%s is isolated, and no rule allows any %s", subject, d.Direction)
		}
	default:
		for _, by := range e.byID.Get(d.By) {
			r.First = refOf(by.policy)
			r.Policies, r.Why = []string{displayName(by.policy)}, "it is denied by "+by.String()
		}
	}
	r.Name = e.Names.NameOf(unit.Way{Client: d.From, Server: d.To})
	r.Why += e.dnsExplanation(d, r)
	return r
}

// DecidingPolicies returns the names of the policies that recently allowed or denied a connection in direction d of the
// Pod with the address podAddr. ruleID is the ID of the deciding rule, or rule.Isolated if no rule matched. A rule ID
// may have been reassigned since the verdict, so a policy is returned only if it still applies to the Pod in that
// direction.
func (e *enforcer) DecidingPolicies(ruleID uint32, d rule.Direction, podAddr netip.Addr) (policies []string) {
	owners := e.ownersOf(podAddr)
	if len(owners) == 0 {
		return nil
	}
	picked := e.selectedBy.Get(owners[0].name)
	if ruleID == rule.Isolated {
		for _, name := range picked {
			if e.scopes.Get(name).isolates[d] {
				policies = append(policies, displayName(name))
			}
		}
	}
	for _, r := range e.byID.Get(ruleID) {
		name := unit.PolicyRule.Of(r.policy + "/" + r.Name)
		if r.Direction == d && slices.Contains(picked, r.policy) && e.env.IsClean(name) && e.env.Store.Realised(name) {
			policies = append(policies, displayName(r.policy))
		}
	}
	return policies
}

func refOf(policy string) rule.PolicyRef {
	kind, key, _ := strings.Cut(policy, "/")
	return rule.PolicyRef{Kind: kind, Key: key}
}

func displayName(policy string) string { return strings.Replace(policy, "/", " ", 1) }

func describeRules(name string, p *rule.Policy, d rule.Direction) (texts []string) {
	for _, r := range p.Rules {
		if r.Direction == d {
			texts = append(texts, strings.TrimPrefix(name, namespacedPrefix)+" "+r.String())
		}
	}
	return texts
}

// podAt returns the namespace/name of the Pod that has the address a, or "" if no such Pod is known.
func (e *enforcer) podAt(a netip.Addr) string {
	owners := e.ownersOf(a)
	if len(owners) == 0 {
		return ""
	}
	return podOf(owners[0].name)
}
