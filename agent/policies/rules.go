package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// policyScope describes how a policy affects the Pods that it applies to. It has two flags for each rule.Direction.
// checks[d] is set if the Pods' connections in direction d must go through the policy tables. isolates[d] is set if
// these connections are denied unless a rule allows them.
type policyScope struct{ checks, isolates [2]bool }

// numberedRule is a rule together with its policy's name and its OpenFlow conjunction ID.
type numberedRule struct {
	*rule.Rule
	policy string
	id     uint32
}

// ruleClause is one match, such as an address or a port range, that satisfies one clause of a policy rule's OpenFlow
// conjunction. A conjunction has a clause for the Pods that the policy applies to, and may have clauses for peers and
// for ports.
type ruleClause struct {
	place rule.Place
	// destination is set if the address is matched as the destination instead of the source. name is a named port that
	// must match too.
	destination bool
	name        rule.PortName
	ports       rule.Ports

	id              uint32
	clause, clauses uint8
	// policy keeps two clauses distinct in an index while an ID passes from one policy's rule to another's.
	policy string
}

// compareClauses orders rule clauses so that clauses with the same match, which share a flow, are adjacent.
func compareClauses(a, b ruleClause) int {
	return cmp.Or(compareMatches(a, b), cmp.Compare(a.id, b.id), cmp.Compare(a.clause, b.clause))
}

func compareMatches(a, b ruleClause) int {
	number := func(u ruleClause) (n uint64) {
		if u.destination {
			n = 1 << 40
		}
		return n | uint64(u.ports.Proto)<<32 | uint64(u.ports.First)<<16 | uint64(u.ports.Last)
	}
	return cmp.Or(a.place.Compare(b.place), cmp.Compare(number(a), number(b)))
}

// anyPort is the key in enforcer.byPorts for the conjunction clause that matches every connection. Rules without peers
// and ports use it, because a conjunction needs two clauses.
const anyPort = "any"

// deriveRules assigns conjunction IDs to the compiled rules, and indexes their clauses.
func (e *enforcer) deriveRules() {
	ids := newRuleIDs(e.Graph, e.compiled.Table, e.View.Cfg.Thresholds)
	policies := reads.NewTable[string, []*numberedRule](e.Graph)
	reads.Each(e.compiled.Table, strings.Compare, func(name string) {
		var list []*numberedRule
		if p := e.compiled.Get(name); p != nil {
			for i := range p.Rules {
				id := ids.of(name + "/" + p.Rules[i].Name)
				list = append(list, &numberedRule{e.withFormerNodeDestinations(&p.Rules[i], id), name, id})
			}
		}
		policies.Put(name, list, len(list) > 0)
	})
	e.indexRules(policies.Table)
	e.deriveDomains(policies.Table)
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func (e *enforcer) indexRules(policies *reads.Table[string, []*numberedRule]) {
	e.rules = index(policies, func(_, _ *numberedRule) int { return 0 },
		func(r *numberedRule, add func(string, *numberedRule)) { add(r.policy+"/"+r.Name, r) })
	e.byID = index(policies, func(_, _ *numberedRule) int { return 0 },
		func(r *numberedRule, add func(uint32, *numberedRule)) { add(r.id, r) })
	e.selectors = index(policies, func(a, b peerSelector) int { return cmp.Compare(a.id, b.id) },
		func(r *numberedRule, add func(string, peerSelector)) {
			for _, s := range selectorsOf(r.Rule) {
				add(s.Text, peerSelector{s, r.id, r.policy})
			}
		})
	e.bySelector = index(policies, compareClauses, func(r *numberedRule, add func(string, ruleClause)) {
		add(r.policy, r.subjects())
		for _, s := range r.Pods {
			add(s.Text, r.peers())
		}
		for _, name := range r.Names {
			u := r.ports()
			u.destination = true
			u.name = name
			if r.Direction == rule.Ingress {
				add(r.policy, u)
			}
			for _, s := range namedPortSelectors(r.Rule) {
				add(s.Text, u)
			}
		}
	})
	e.byNetwork = index(policies, compareClauses, func(r *numberedRule, add func(netip.Prefix, ruleClause)) {
		for _, p := range r.Networks {
			add(p, r.peers())
		}
	})
	e.byPorts = index(policies, compareClauses, func(r *numberedRule, add func(string, ruleClause)) {
		u := r.ports()
		if r.AnyPeer() && r.AnyPort() {
			add(anyPort, u) // a conjunction needs two clauses
		}
		for _, ports := range r.Ports {
			for _, u.ports = range ports.Masked() {
				add(strings.ToLower(strings.ReplaceAll(u.ports.String(), " ", ":")), u)
			}
		}
	})
}

// peerSelector is a peer selector together with the rule that uses it.
type peerSelector struct {
	rule.Selector
	id     uint32
	policy string // see ruleClause.policy
}

// index builds a secondary index over all rules of the given policies. It calls indexRule for each rule, to add the
// index entries of that rule. See reads.Index.
func index[I, E comparable](policies *reads.Table[string, []*numberedRule], order func(a, b E) int,
	indexRule func(*numberedRule, func(I, E)),
) *reads.Table[I, []E] {
	return reads.Index(policies, order, func(_ string, rules []*numberedRule, add func(I, E)) {
		for _, r := range rules {
			indexRule(r, add)
		}
	})
}

// selectorsOf returns the Pod selectors that the rule r needs, for its peers and for resolving named ports.
func selectorsOf(r *rule.Rule) []rule.Selector { return slices.Concat(r.Pods, namedPortSelectors(r)) }

// namedPortSelectors returns selectors for the destination Pods in which an egress rule's named ports are resolved. It
// returns nil for ingress rules and for rules without named ports.
func namedPortSelectors(r *rule.Rule) []rule.Selector {
	switch {
	case r.Direction == rule.Ingress || len(r.Names) == 0:
		return nil
	case r.AnyPeer() || len(r.Networks) > 0:
		return []rule.Selector{rule.AllPods}
	}
	return r.Pods
}

// The following methods return the clauses of a rule's conjunction. The clause for peers or ports is omitted if it
// would match everything.

func (r *numberedRule) subjects() ruleClause { return r.clause(1, r.Direction == rule.Ingress) }

func (r *numberedRule) peers() ruleClause { return r.clause(2, r.Direction == rule.Egress) }

func (r *numberedRule) ports() ruleClause { return r.clause(r.clauses(), false) }

func (r *numberedRule) clause(k uint8, destination bool) ruleClause {
	return ruleClause{
		place: r.Place, destination: destination, policy: r.policy,
		id: r.id, clause: k, clauses: r.clauses(),
	}
}

func (r *numberedRule) clauses() uint8 {
	if r.AnyPeer() || r.AnyPort() {
		return 2
	}
	return 3
}

// policyOfRule implements concern.Units.About. It returns the policy of the named rule, as kind/key.
func policyOfRule(name string) []string {
	kind, rest, _ := strings.Cut(name, "/")
	return []string{strings.ToLower(kind) + "/" + rest[:max(strings.LastIndexByte(rest, '/'), 0)]}
}
