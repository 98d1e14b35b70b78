package policies

import (
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/rule"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

func (e *enforcer) renderTables(l *pipeline.List, key string) (rank datapath.Precedence) {
	hasSubjects := e.applied.Len()+e.closed.Len() > 0
	if hasSubjects {
		audit := e.View.Cfg.NetworkPolicy == config.PolicyAudit
		e.pipeline().PolicyTables(l, unit.CookieOf(unit.PolicyTables.Of(key)), audit)
	}
	if hasSubjects {
		e.pipeline().ClientMarks(l)
	}
	return rank
}

func (e *enforcer) renderShortcuts(l *pipeline.List, key string) (rank datapath.Precedence) {
	e.pipeline().Shortcuts(l, unit.CookieOf(unit.Shortcuts.Of(key)))
	return rank
}

// renderPod renders the flows that send a Pod's connections through the policy tables, in each direction in which a
// policy applies to the Pod. It also emits an Event if the NetworkPolicies of the Pod's namespace exceed a size limit.
func (e *enforcer) renderPod(l *pipeline.List, pod string) (rank datapath.Precedence) {
	for _, name := range localMembers(pod) {
		if e.members.Has(name) {
			e.renderMember(l, unit.CookieOf(unit.PodPolicy.Of(pod)), name)
		}
	}
	if x, over := e.overBudget.Lookup(namespaceOf(pod)); over {
		ref := boundary.Ref{Kind: boundary.KindNetworkPolicy, Namespace: namespaceOf(pod), Name: x.largest}
		l.Say(ref, "OverBudget", "On node %s, %s", e.View.Cfg.NodeName, x)
	}
	return rank
}

func (e *enforcer) renderMember(l *pipeline.List, cookie uint64, name string) {
	closed := e.closed.Has(name)
	all := policyScope{checks: [2]bool{closed, closed}}
	for _, selector := range e.selectedBy.Get(name) {
		if !isPolicy(selector) {
			continue
		}
		for d, s := 0, e.scopes.Get(selector); d < len(s.checks); d++ {
			all.checks[d] = all.checks[d] || s.checks[d]
			all.isolates[d] = all.isolates[d] || s.isolates[d]
		}
	}
	for d, checked := range all.checks {
		if !checked {
			continue
		}
		for _, a := range e.members.Get(name).Addresses {
			if e.ownersOf(a)[0].name == name {
				e.pipeline().PolicySubject(l, cookie, a, rule.Direction(d), all.isolates[d], closed)
			}
		}
	}
	if all.checks[rule.Ingress] && e.View.Cfg.NetworkPolicy == config.PolicyEnforce {
		for _, text := range e.members.Get(name).macs {
			if mac, err := openflow.ParseMAC(text); err == nil {
				e.pipeline().OnlyItsAddresses(l, cookie, mac)
			}
		}
	}
}

func (e *enforcer) renderRule(l *pipeline.List, name string) (rank datapath.Precedence) {
	for _, r := range e.rules.Get(name) {
		if e.Observed.Has(unit.Only) {
			e.pipeline().ObservedRule(l, unit.CookieOf(unit.PolicyRule.Of(name)), r.Place, r.id)
			continue
		}
		e.pipeline().PolicyRule(l, unit.CookieOf(unit.PolicyRule.Of(name)), r.Place, r.id)
	}
	return rank
}

func (e *enforcer) renderPorts(l *pipeline.List, key string) (rank datapath.Precedence) {
	e.renderClauses(l, unit.PolicyPorts.Of(key), netip.Prefix{}, e.byPorts.Get(key))
	return rank
}

// renderAddress renders the conjunctive match flows of all policy rules that name the network p. If p is a single
// address, the flows also cover the rules that select the Pod with this address. There are no flows if this node has no
// Pod CIDR in the network's IP family.
func (e *enforcer) renderAddress(l *pipeline.List, p netip.Prefix) (rank datapath.Precedence) {
	if _, has := e.View.Cfg.Gateway(p.Addr().Is6()); !has {
		return rank
	}
	uses := slices.Clone(e.byNetwork.Get(p))
	if p.IsSingleIP() {
		uses = append(uses, e.clausesOfAddress(p.Addr())...)
	}
	slices.SortFunc(uses, compareClauses)
	e.renderClauses(l, unit.PolicyAddress.Of(p), p, slices.Compact(uses))
	return rank
}

// clausesOfAddress returns the conjunction clauses of the policy rules that select the Pod with the address a. Several
// Pods may appear to have the address. In that case, a Deny rule counts if it selects any of these Pods, and an Allow
// or Pass rule counts only if it selects all of them.
func (e *enforcer) clausesOfAddress(a netip.Addr) (result []ruleClause) {
	owners := e.ownersOf(a)
	if len(owners) == 1 {
		return e.clausesOfMember(owners[0].name)
	}
	count := map[ruleClause]int{}
	for _, h := range owners {
		uses := e.clausesOfMember(h.name)
		slices.SortFunc(uses, compareClauses)
		for _, u := range slices.Compact(uses) {
			count[u]++
			if u.place.Verdict == rule.Deny || count[u] == len(owners) {
				result = append(result, u)
			}
		}
	}
	return result
}

// clausesOfMember returns the conjunction clauses of all policy rules that select the named Pod (a key of
// enforcer.members). Named ports are resolved to that Pod's port numbers.
func (e *enforcer) clausesOfMember(name string) (uses []ruleClause) {
	for _, selector := range e.selectedBy.Get(name) {
		for _, u := range e.bySelector.Get(selector) {
			wanted := u.name
			u.name = (rule.PortName{})
			if wanted.Name == "" {
				uses = append(uses, u)
				continue
			}
			for _, port := range portsNamed(e.members.Get(name).Ports, wanted.Name) {
				if wanted.Proto == 0 || wanted.Proto == port.Proto {
					u.ports = rule.Ports{Proto: port.Proto, First: port.Number, Last: port.Number}
					uses = append(uses, u)
				}
			}
		}
	}
	return uses
}

// portsNamed returns the elements of ports that have the given name. ports must be sorted by name.
func portsNamed(ports []state.NamedPort, name string) []state.NamedPort {
	first, _ := slices.BinarySearchFunc(ports, name,
		func(p state.NamedPort, name string) int { return strings.Compare(p.Name, name) })
	end := first
	for end < len(ports) && ports[end].Name == name {
		end++
	}
	return ports[first:end]
}

// renderClauses adds to the list l the conjunctive match flows for the given rule clauses, which must be sorted by
// compareClauses. Clauses with the same match share a flow, which has a conjunction action for each of them. If the
// prefix network is valid, every flow also matches that prefix. The flows' cookie is derived from the parameter name,
// which names the unit that owns them.
func (e *enforcer) renderClauses(l *pipeline.List, name string, network netip.Prefix, uses []ruleClause) {
	var rules []openflow.Action
	for i, u := range uses {
		rules = append(rules, openflow.Conjunction{ID: u.id, Clause: u.clause, Clauses: u.clauses})
		if i+1 == len(uses) || compareMatches(u, uses[i+1]) != 0 {
			e.pipeline().PolicyClause(l, unit.CookieOf(name), u.place, network, u.destination, u.ports, rules)
			rules = nil
		}
	}
}
