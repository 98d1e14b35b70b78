package policies

import (
	"slices"
	"strings"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/agent/policies/dns"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// domainMatch explains why a Pod may reach an address that it has received from DNS. It has the policy rules whose
// domain names match, and the DNS answers that these rules match.
type domainMatch struct {
	rules   []*numberedRule // sorted by Place
	answers []state.Answer
}

// deriveDomains keeps three tables up to date. State.Domains has the domain name patterns in the policy rules of each
// local Pod. e.domainMatches and State.Opened have the addresses from DNS that these patterns allow for each Pod.
func (e *enforcer) deriveDomains(policies *reads.Table[string, []*numberedRule]) {
	ofPolicy := reads.Project(policies, func(_ string, rules []*numberedRule) ([]*numberedRule, bool) {
		rules = slices.DeleteFunc(slices.Clone(rules), func(r *numberedRule) bool { return len(r.Domains) == 0 })
		return rules, len(rules) > 0
	})
	ofMember := reads.NewTable[string, []*numberedRule](e.Graph)
	reads.Each(e.subjectPods.Table, strings.Compare, func(pod string) {
		var rules []*numberedRule
		var patterns []string
		if ofPolicy.Len() > 0 && e.subjectPods.Has(pod) {
			for _, selector := range e.selectedBy.Get(localMember(pod)) {
				rules = append(rules, ofPolicy.Get(selector)...)
			}
		}
		for _, r := range rules {
			patterns = append(patterns, r.Domains...)
		}
		slices.SortFunc(rules, func(a, b *numberedRule) int { return compareClauses(a.peers(), b.peers()) })
		ofMember.Put(localMember(pod), rules, len(rules) > 0)
		e.Domains.Put(pod, patterns, len(patterns) > 0)
	})
	reads.Each(e.Answers.Table, unit.Way.Compare, func(way unit.Way) {
		var o domainMatch
		if owners := e.ownersOf(way.Client); len(owners) > 0 {
			o = matchAnswers(ofMember.Get(owners[0].name), e.Answers.Get(way))
		}
		e.domainMatches.Put(way, o, len(o.rules) > 0)
		e.Opened.Put(way, true, len(o.rules) > 0)
	})
}

// matchAnswers compares policy rules with DNS answers by domain name. It returns the rules that match at least one
// answer, and the answers that match at least one rule.
func matchAnswers(rules []*numberedRule, answers []state.Answer) (o domainMatch) {
	matches := func(r *numberedRule, a state.Answer) bool {
		return slices.ContainsFunc(r.Domains, func(pattern string) bool { return dns.Matches(pattern, a.Name) })
	}
	for _, r := range rules {
		if slices.ContainsFunc(answers, func(a state.Answer) bool { return matches(r, a) }) {
			o.rules = append(o.rules, r)
		}
	}
	for _, a := range answers {
		if slices.ContainsFunc(o.rules, func(r *numberedRule) bool { return matches(r, a) }) {
			o.answers = append(o.answers, a)
		}
	}
	return o
}

// renderDomain renders the flows for the address way.Server, which the Pod address way.Client has received from DNS.
// The flows make the address a peer of the policy rules whose domain names match, for that Pod only. Further flows
// store the matching DNS answers in the switch, so that they survive a restart of the agent.
func (e *enforcer) renderDomain(l *pipeline.List, way unit.Way) (rank datapath.Precedence) {
	o := e.domainMatches.Get(way)
	cookie := unit.CookieOf(unit.PolicyDomain.Of(way))
	var clauses []openflow.Action
	for i, r := range o.rules {
		u := r.peers()
		clauses = append(clauses, openflow.Conjunction{ID: u.id, Clause: u.clause, Clauses: u.clauses})
		if i+1 == len(o.rules) || o.rules[i+1].Place != r.Place {
			e.pipeline().DomainClause(l, cookie, r.Place, way, clauses)
			clauses = nil
		}
	}
	for _, a := range o.answers {
		e.pipeline().Remember(l, cookie, pipeline.Remembered{Way: way, Name: a.Name, Seconds: a.Seconds, Tag: a.Tag})
	}
	return rank
}

// IsPrematureDenial reports whether policies are in audit mode, and the connection d was denied only because the flows
// for a recent DNS reply were not yet in effect. It implements state.Judge.
func (e *enforcer) IsPrematureDenial(d rule.Drop) bool {
	if e.env.Cfg.NetworkPolicy != config.PolicyAudit {
		return false
	}
	way := unit.Way{Client: d.From, Server: d.To}
	name := unit.PolicyDomain.Of(way)
	inForce := e.env.IsClean(name) && e.env.Store.Realised(name) && !e.Names.IsFresh(way)
	return !inForce && e.AllowedByDomain(d)
}

// AllowedByDomain reports whether a rule with domain names allows the denied connection d, and takes precedence over
// the rule or isolation that denied it.
func (e *enforcer) AllowedByDomain(d rule.Drop) bool {
	if d.Direction != rule.Egress || d.By == rule.Closed {
		return false
	}
	way := unit.Way{Client: d.From, Server: d.To}
	denier := rule.Place{Direction: rule.Egress, Tier: rule.Namespaced}
	for _, r := range e.byID.Peek(d.By) {
		denier = r.Place
	}
	hasPort := func(p rule.Ports) bool { return p.Proto == d.Proto && p.First <= d.Port && d.Port <= p.Last }
	return slices.ContainsFunc(e.domainMatches.Peek(way).rules, func(r *numberedRule) bool {
		return r.Place.Compare(denier) < 0 && (r.AnyPort() || slices.ContainsFunc(r.Ports, hasPort))
	})
}

// dnsExplanation explains why no policy rule with domain names has allowed the denied connection d. The text starts
// with "; ", and is meant to be appended to r.Why. It is "" if DNS is irrelevant to the denial.
func (e *enforcer) dnsExplanation(d rule.Drop, r rule.Reason) string {
	claimed := e.Names.UnconfirmedName(unit.Way{Client: d.From, Server: d.To})
	matches := func(pattern string) bool { return dns.Matches(pattern, claimed) }
	switch {
	case d.Direction != rule.Egress || !e.Domains.Has(r.From):
		return ""
	case claimed != "" && slices.ContainsFunc(e.Domains.Get(r.From), matches):
		return "; the Pod has received this address over TCP, and the resolver has not confirmed it to the agent yet"
	case r.Name == "" && r.To == "":
		return "; no rule with domainNames applies, because the Pod has no current answer with this address from a " +
			"trusted resolver, or the agent could not confirm one"
	case r.Name != "" && !e.Opened.Has(unit.Way{Client: d.From, Server: d.To}):
		return "; no rule with domainNames matches " + r.Name
	}
	return ""
}
