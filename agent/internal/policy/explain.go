package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/internal/rule"
	"towtank/internal/agent/unit"
)

// Explain returns the reason for a recent drop, based on the current policies.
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
			r.Policies, r.Why = []string{displayName(by.policy)}, "it is denied by "+by.String()
		}
	}
	r.Name = e.Names.NameOf(unit.Way{Client: d.From, Server: d.To})
	r.Why += e.dnsExplanation(d, r)
	return r
}

// DecidingPolicies returns the policies behind a recent verdict on the Pod with the address subject. by is the ID of a
// rule, or rule.Isolated. A rule ID may have been reassigned since the verdict, so a policy is returned only if it
// applies to the Pod in direction d.
func (e *enforcer) DecidingPolicies(by uint32, d rule.Direction, subject netip.Addr) (policies []string) {
	owners := e.ownersOf(subject)
	if len(owners) == 0 {
		return nil
	}
	picked := e.selectedBy.Get(owners[0].name)
	if by == rule.Isolated {
		for _, name := range picked {
			if e.scopes.Get(name).isolates[d] {
				policies = append(policies, displayName(name))
			}
		}
	}
	for _, r := range e.byID.Get(by) {
		name := unit.PolicyRule.Of(r.policy + "/" + r.Name)
		if r.Direction == d && slices.Contains(picked, r.policy) && e.env.IsClean(name) && e.env.Store.Realised(name) {
			policies = append(policies, displayName(r.policy))
		}
	}
	return policies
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

// podAt returns the namespace/name of the Pod with address a, or "" if it is unknown.
func (e *enforcer) podAt(a netip.Addr) string {
	owners := e.ownersOf(a)
	if len(owners) == 0 {
		return ""
	}
	return podOf(owners[0].name)
}
