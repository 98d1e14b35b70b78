// Package gate decides whether towtank try passes. Check tests the facts of a cluster against a file of expectations,
// Write generates such a file, and Compare lists the differences between the facts of two clusters. It sends no
// packets.
//
// Terms:
//   - A violation is one reason why an expectation is not met.
//   - A change is a difference in the result of a connection between an older and a newer version of the manifests.
//   - An edit is an object that differs between those versions, and so may have caused a change.
//
// Package expect defines expectations. Package facts defines the facts, targets, outcomes and doubts. A line is a
// facts.Line, unless the comment speaks of the expectations file.
package gate

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/lib/spelling"
)

// checker holds the state of one call of Check.
type checker struct {
	*facts.Facts
	Expect    *expect.Expectations
	clientsOf func(expect.Pattern) bitset.Set
	unmet     map[*expect.Expectation][]string
	// hasTarget has the expectations whose target exists, and hasFact those that match at least one tested connection.
	hasTarget, hasFact map[*expect.Expectation]bool
	// accepted has, for each workload, the clients for which an expectation other than "deny" matches one of its
	// declared ports first.
	accepted map[*model.Workload]bitset.Set
}

// Recorded holds the results of matching the connections that were recorded in a real cluster (--seen) against the
// expectations. Check takes them into account.
type Recorded struct {
	// Matched has the expectations that accept the loss of a recorded connection. Their client and target need not be
	// in the input.
	Matched map[*expect.Expectation]bool
	// StillUsed describes, for each "deny" expectation, the recorded connections to domain names that it covers and
	// that policies do not block.
	StillUsed map[*expect.Expectation][]string
}

// Violation is one reason why an expectation is not met.
type Violation struct {
	*expect.Expectation
	why string
}

// Check tests the connection results f against the expectations x, and returns the violations and warnings. x may be
// nil.
//
// An expectation that matches nothing is a violation, because a misspelt name would otherwise pass. oldFacts holds the
// results before a change, and may be nil. Any expectation other than "allow" may name a client or target that exists
// only in oldFacts.
func Check(x *expect.Expectations, f, oldFacts *facts.Facts, recorded Recorded) (unmet []Violation,
	warnings []finding.Finding) {
	if x == nil {
		return nil, nil
	}
	c := &checker{Facts: f, Expect: x, clientsOf: expect.ClientsOf(f), accepted: map[*model.Workload]bitset.Set{},
		unmet:     map[*expect.Expectation][]string{},
		hasTarget: map[*expect.Expectation]bool{}, hasFact: map[*expect.Expectation]bool{}}
	maps.Copy(c.unmet, recorded.StillUsed)
	for _, l := range c.Lines {
		for _, p := range l.Parts() {
			warnings = append(warnings, c.checkPart(p)...)
		}
		for _, o := range openedByName(x.Lines, l, c.clientsOf) {
			c.fail(o.Expectation, c.describeBypass(o, l))
		}
	}
	for _, e := range x.Lines {
		if !recorded.Matched[e] {
			c.checkNames(e, oldFacts)
		}
		// The simulation may enforce policies that the real agents do not.
		if p := c.Plan; e.Verb == expect.Deny && len(c.unmet[e]) == 0 && p != nil &&
			p.Enforcement.State == plan.AssumedEnforced {
			c.fail(e, p.Enforcement.Reason+". To judge the policies as if they were enforced, add --enforce.")
		}
		for _, text := range c.unmet[e] {
			unmet = append(unmet, Violation{e, text})
		}
	}
	return unmet, warnings
}

func (c *checker) fail(e *expect.Expectation, why ...string) {
	c.unmet[e] = lists.Union(c.unmet[e], why...)
}

// checkPart checks the connections to p, which is one port of a target or one backend behind that port. Each client is
// checked against the first expectation that matches both the client and p. checkPart records the violations in
// c.unmet, and returns the warnings.
func (c *checker) checkPart(p facts.Part) (warnings []finding.Finding) {
	all := p.Where((*facts.Outcome).HasVerdict)
	left, lines := all, expect.Matching(c.Expect.Lines, p)
	for i, e := range lines {
		clients := c.clientsOf(e.From)
		judged := c.checkedClients(e, p.Line, clients)
		if e.CanFailAt(c.Facts, p.Line) {
			c.hasTarget[e], c.hasFact[e] = true, c.hasFact[e] || !judged.And(all).Empty()
		}
		if from := c.ClientByID[e.From.Name]; from != nil && from.Kind == model.FromAbsent && p.Of(from) != nil {
			c.hasFact[e] = true // the class may have outcomes only on ports that e accepts without requiring them
		}
		if e.Verb != expect.Deny && p.Kind == facts.ToPods && !p.Undeclared {
			c.accepted[p.Workload] = c.accepted[p.Workload].Or(clients.And(left))
		}
		for _, g := range p.Groups {
			wrong := g.Clients.And(left).And(judged)
			if wrong.Empty() || e.IsMetAt(g.Outcome, p.Backend) {
				continue
			}
			tolerated := c.toleratedClients(e, p.Line, g.Outcome, wrong)
			for k := range tolerated.All() {
				warnings = append(warnings, c.undeclaredIsOpen(e, c.Clients[k], p.Line))
			}
			wrong = wrong.Without(tolerated)
			if !wrong.Empty() {
				c.fail(e, c.describe(e, p, g, wrong))
			}
		}
		if e.Verb == expect.Allow && p.Kind == facts.ToService && strings.HasPrefix(e.To.Name, model.ServicePrefix) {
			c.fail(e, c.cannotLookUp(judged.And(left))...)
		}
		for _, later := range lines[i+1:] {
			if !e.Shadows(later) {
				continue
			}
			if denied := c.clientsOf(later.From).And(all); !denied.And(left).Empty() &&
				denied.Without(clients).Empty() {
				c.fail(later, fmt.Sprintf("line %d allows %s, and the first line that matches decides. Move this "+
					"line above it.", e.Number, e.To))
			}
		}
		left = left.Without(clients)
	}
	return warnings
}

// describe returns the message for a violation of the expectation e. p is the target port, or one backend behind it.
// The set "violators" has the clients that violate e there, and g.Outcome is the outcome that they share.
func (c *checker) describe(e *expect.Expectation, p facts.Part, g facts.Group, violators bitset.Set) string {
	text := fmt.Sprintf("%s -> %s%s is %s.", strings.Join(c.Names(violators, p.Line), ", "), p.Target, p.Detail(),
		g.Sign())
	why := facts.Explain(g.At(p.Backend).Why(c.Clients[violators.First()]))
	if !e.HasSources(g.Outcome) {
		why = append(why, "It leaves as "+strings.Join(sourcesOf(g.Outcome), " or ")+".")
	}
	if p.IsAPI && e.Verb == expect.Deny && e.To.OutsideNetworks() != nil {
		why = append(why, "That is the API server. To accept it, first allow the target "+model.APIServerID+".")
	}
	if e.Verb == expect.Deny && c.Clients[violators.First()].Kind == model.FromRouted {
		why = append(why, "If no host outside the cluster has such a route, add above: ignore "+model.RoutedID+" -> *")
	}
	return strings.Join(append([]string{text}, why...), " ")
}

func (c *checker) undeclaredIsOpen(e *expect.Expectation, from *model.Client, l *facts.Line) finding.Finding {
	return finding.Finding{Check: finding.UndeclaredIsOpen, Object: l.Object, Others: []string{from.Title}, Key: l.ID,
		File: c.Expect.File, Line: e.Number, Wording: func(clients string) string {
			return fmt.Sprintf("%s: no line allows %s -> %s%s, and policies do not block it", e, clients, l.Target,
				l.Detail())
		}}
}

// checkNames records a violation if the expectation e matches nothing, as after a misspelling. That is the case if its
// client or its target does not exist, or if e needs a connection between them and none was tested. Otherwise
// checkNames records a violation for each ExternalName Service that e denies but that Towtank cannot test (see
// untestedAliases).
//
// oldFacts holds the connection results before a change to the manifests, and may be nil. Unless e is an "allow", a
// client or target also counts as existing if it is in oldFacts.
func (c *checker) checkNames(e *expect.Expectation, oldFacts *facts.Facts) {
	clients := c.clientsOf(e.From)
	hasTarget := c.hasTarget[e]
	hasClient := !clients.Empty()
	if e.Verb != expect.Allow && oldFacts != nil {
		hasClient = hasClient || slices.ContainsFunc(oldFacts.Clients, e.From.MatchesClient)
		hasTarget = hasTarget || slices.ContainsFunc(oldFacts.Lines, e.MatchesLine)
	}
	if e.To.Domain != "" && !c.IsOutsideName(e.To.Domain+e.To.Dot) {
		hasTarget = oldFacts != nil && e.Verb != expect.Allow && oldFacts.IsOutsideName(e.To.Domain+e.To.Dot)
	}
	needsConnection := e.Verb == expect.Allow || e.Verb == expect.Partial
	switch {
	case !hasClient:
		c.unmet[e] = []string{fmt.Sprintf("the input has no client %s%s", e.From, c.hint(e.From))}
	case !hasTarget:
		c.unmet[e] = []string{fmt.Sprintf("the input has no target %s%s", e.To, c.hint(e.To))}
	case !c.hasFact[e] && (needsConnection || (e.Verb == expect.Deny && e.To.Domain != "" && !clients.Empty())):
		c.unmet[e] = []string{"nothing leads from that client to that target."}
	default:
		c.fail(e, c.untestedAliases(e, c.hasFact[e], c.clientsOf)...)
	}
}

// IfEnforced is the phrase that marks a failure which would occur only if the cluster enforced its network policies.
const IfEnforced = "if policies were enforced"

// ViolationFindings returns a finding for each violation. The finding points to the violated line in the expectations
// file x.
func ViolationFindings(x *expect.Expectations, list []Violation) (out []finding.Finding) {
	for _, v := range list {
		out = append(out, finding.Finding{Check: finding.ExpectationNotMet, Key: v.String(), File: x.File,
			Line: v.Number, Text: escape.Line(v.String() + ": " + v.why)})
	}
	return out
}

// checkedClients returns the clients whose connections to the target port l must be checked against the expectation e.
// The parameter "clients" has the clients that e matches. It is returned unchanged, except in these cases:
//
//   - If no connection to l can violate e, the result is empty.
//   - If e is an "allow", the result has only the clients that must be able to connect (see Expectation.Requires).
//   - If e is a "deny" whose client is a placeholder for Pods that the manifests lack, and l has no outcome for that
//     placeholder, the result has the clients that represent an arbitrary Pod of another namespace.
func (c *checker) checkedClients(e *expect.Expectation, l *facts.Line, clients bitset.Set) bitset.Set {
	switch named := c.ClientByID[e.From.Name]; {
	case !e.CanFailAt(c.Facts, l):
		return nil
	case e.Verb == expect.Allow:
		demanded := clients.And(c.Given)
		for i := range clients.Without(c.Given).All() {
			if from := c.Clients[i]; l.Of(from) != nil && e.Requires(c.Facts, from, l) {
				demanded.Add(i)
			}
		}
		return demanded
	case named != nil && e.Verb == expect.Deny && named.Kind == model.FromAbsent && l.Of(named) == nil:
		// The class has no outcome of its own if any Pod of another namespace gets through.
		return c.foreignNamespaceClients()
	}
	return clients
}

// foreignNamespaceClients returns the clients that represent an arbitrary Pod of another namespace. Such a client has
// no labels, and is in a namespace that the manifests do not contain.
func (c *checker) foreignNamespaceClients() (out bitset.Set) {
	for _, from := range c.Clients {
		if from.Workload.IsOtherNamespacePod() {
			out.Add(from.Index)
		}
	}
	return out
}

// BlockedDNS returns the outcome of the queries from the client "from" to the cluster's DNS, if policies block these
// queries. c holds the connection results. BlockedDNS returns nil in these cases:
//
//   - The queries are not blocked.
//   - The first expectation in x that matches the queries has one of the verbs in skipVerbs.
//   - The client has its own name servers.
//   - The client is neither a workload of the manifests nor one from a recording of real traffic.
func BlockedDNS(x *expect.Expectations, c *facts.Facts, from *model.Client, skipVerbs ...expect.Verb) *facts.Outcome {
	if from == nil || from.Workload == nil || from.Kind == model.FromAbsent ||
		(from.Kind == model.FromAssumed && from.Workload.Assumed.StandsFor == "") {
		return nil
	}
	if _, own := c.OwnResolver(from.Workload); own {
		return nil
	}
	var blocked *facts.Outcome
	for _, w := range c.Workloads {
		i := slices.IndexFunc(c.LinesOf[w], func(l *facts.Line) bool {
			return l.Port == model.DNSPorts[0] && w.IsDNS()
		})
		if i < 0 {
			continue
		}
		rules := expect.Matching(x.Lines, facts.Part{Line: c.LinesOf[w][i]})
		k := slices.IndexFunc(rules, func(e *expect.Expectation) bool { return e.From.MatchesClient(from) })
		if o := c.LinesOf[w][i].Of(from); o.Verdict() == facts.Blocked &&
			(k < 0 || !slices.Contains(skipVerbs, rules[k].Verb)) {
			blocked = o
		}
	}
	return blocked
}

// cannotLookUp returns an error message for each of the given clients that cannot resolve Service names, because
// policies block its DNS queries. It skips a client if a line of the expectations file matches the client's connections
// to DNS, whatever the verb of that line.
func (c *checker) cannotLookUp(clients bitset.Set) (out []string) {
	for i := range clients.All() {
		if BlockedDNS(c.Expect, c.Facts, c.Clients[i], expect.Allow, expect.Deny, expect.Partial, expect.Keep,
			expect.Ignore) != nil {
			out = append(out, fmt.Sprintf("%s cannot look up the Service, because policies block DNS. If it needs no "+
				"DNS, add: ignore %[1]s -> dns", c.Clients[i].ID))
		}
	}
	return out
}

// hint returns advice to append to the message for a pattern that matches nothing, such as a similar name.
func (c *checker) hint(p expect.Pattern) string {
	if p.Domain != "" {
		return " outside the cluster; write a workload as NAMESPACE/NAME and a Service as " + model.ServicePrefix +
			"NAMESPACE/NAME, or end the name of an outside host with a dot"
	}
	var names []string
	for _, w := range c.Workloads {
		names = append(names, w.Name)
	}
	for _, name := range lists.SortedKeys(c.ServiceAt) {
		names = append(names, model.ServicePrefix+name)
	}
	if slices.Contains(names, p.Name) && p.Port.Protocol != "" {
		return ", because " + p.Name + " does not declare that port"
	}
	return spelling.Hint(p.Name, names)
}
