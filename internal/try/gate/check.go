// Package gate checks facts against a file of expectations, writes such a file, and compares the facts of two
// clusters. It sends no packet.
package gate

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"towtank/internal/ground/plain"
	"towtank/internal/ground/spelling"
	"towtank/internal/try/bitset"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
)

// checker holds the facts against a file of expectations.
type checker struct {
	*facts.Facts
	Expect             *expect.Expectations
	clientsOf          func(expect.Pattern) bitset.Set
	unmet              map[*expect.Expectation][]string
	hasTarget, hasFact map[*expect.Expectation]bool
	// accepted has the clients to which an earlier line allows some declared port of a workload.
	accepted map[*model.Workload]bitset.Set
}

// Recorded is what a recording adds to the facts.
type Recorded struct {
	// Matched are the lines that accept the loss of one of its connections, whose ends the input need not have.
	Matched map[*expect.Expectation]bool
	// StillUsed describes its connections by name that a deny line covers, and that policies do not block.
	StillUsed map[*expect.Expectation][]string
}

// Violation is one reason why an expectation is not met.
type Violation struct {
	*expect.Expectation
	why string
}

// Check returns the expectations that are not met, and the warnings of those that are. A line that is about nothing
// fails too, because a misspelt name would pass otherwise. A deny may also be about something that only the earlier
// facts have, which may be nil. x may be nil.
func Check(x *expect.Expectations, f, earlier *facts.Facts, used Recorded) (unmet []Violation,
	warnings []finding.Finding) {
	if x == nil {
		return nil, nil
	}
	c := &checker{Facts: f, Expect: x, clientsOf: expect.ClientsOf(f), accepted: map[*model.Workload]bitset.Set{},
		unmet:     map[*expect.Expectation][]string{},
		hasTarget: map[*expect.Expectation]bool{}, hasFact: map[*expect.Expectation]bool{}}
	maps.Copy(c.unmet, used.StillUsed)
	for _, l := range c.Lines {
		for _, p := range l.Parts() {
			warnings = append(warnings, c.checkPart(p)...)
		}
		for _, o := range openedByName(x.Lines, l, c.clientsOf) {
			c.fail(o.Expectation, c.describeBypass(o, l))
		}
	}
	for _, e := range x.Lines {
		if !used.Matched[e] {
			c.checkNames(e, earlier)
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

// checkPart gives each client of a part to the first expectation that matches it.
func (c *checker) checkPart(p facts.Part) (warnings []finding.Finding) {
	all := p.Where((*facts.Outcome).Judged)
	left, lines := all, expect.About(c.Expect.Lines, p)
	for i, e := range lines {
		clients := c.clientsOf(e.From)
		judged := c.checkedClients(e, p.Line, clients)
		if e.Judges(c.Facts, p.Line) {
			c.hasTarget[e], c.hasFact[e] = true, c.hasFact[e] || !judged.And(all).Empty()
		}
		if from := c.ClientByID[e.From.Name]; from != nil && from.Kind == model.FromAbsent && p.Of(from) != nil {
			c.hasFact[e] = true // it may have facts only on ports that the line merely accepts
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
			if !e.Hides(later) {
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

// describe says how some clients of a group fail an expectation.
func (c *checker) describe(e *expect.Expectation, p facts.Part, g facts.Group, wrong bitset.Set) string {
	text := fmt.Sprintf("%s -> %s%s is %s.", strings.Join(c.Names(wrong, p.Line), ", "), p.Target, p.Detail(), g.Sign())
	why := facts.Explain(g.At(p.Backend).Why(c.Clients[wrong.First()]))
	if !e.HasSources(g.Outcome) {
		why = append(why, "It leaves as "+strings.Join(sourcesOf(g.Outcome), " or ")+".")
	}
	if p.IsAPI && e.Verb == expect.Deny && e.To.Exits() != nil {
		why = append(why, "That is the API server. To accept it, first allow the target "+model.APIServerID+".")
	}
	if e.Verb == expect.Deny && c.Clients[wrong.First()].Kind == model.FromRouted {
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

// checkNames fails an expectation whose client or target does not exist.
func (c *checker) checkNames(e *expect.Expectation, earlier *facts.Facts) {
	clients := c.clientsOf(e.From)
	hasTarget := c.hasTarget[e]
	hasClient := !clients.Empty()
	if e.Verb != expect.Allow && earlier != nil {
		hasClient = hasClient || slices.ContainsFunc(earlier.Clients, e.From.IsClient)
		hasTarget = hasTarget || slices.ContainsFunc(earlier.Lines, e.Touches)
	}
	if e.To.Domain != "" && !c.IsOutsideName(e.To.Domain+e.To.Dot) {
		hasTarget = earlier != nil && e.Verb != expect.Allow && earlier.IsOutsideName(e.To.Domain+e.To.Dot)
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

// IfEnforced marks what fails only with enforced policies, in a cluster that does not enforce them.
const IfEnforced = "if policies were enforced"

// ViolationFindings returns some violations as findings.
func ViolationFindings(x *expect.Expectations, list []Violation) (out []finding.Finding) {
	for _, v := range list {
		out = append(out, finding.Finding{Check: finding.ExpectationNotMet, Key: v.String(), File: x.File,
			Line: v.Number, Text: plain.Line(v.String() + ": " + v.why)})
	}
	return out
}

// checkedClients returns those of the clients of an expectation whose outcomes in a line can fail it.
func (c *checker) checkedClients(e *expect.Expectation, l *facts.Line, clients bitset.Set) bitset.Set {
	switch named := c.ClientByID[e.From.Name]; {
	case !e.Judges(c.Facts, l):
		return nil
	case e.Verb == expect.Allow:
		demanded := clients.And(c.Given)
		for i := range clients.Without(c.Given).All() {
			if from := c.Clients[i]; l.Of(from) != nil && e.Demands(c.Facts, from, l) {
				demanded.Add(i)
			}
		}
		return demanded
	case named != nil && e.Verb == expect.Deny && named.Kind == model.FromAbsent && l.Of(named) == nil:
		// The class has no fact of its own where any Pod of another namespace gets through.
		return c.foreignNamespaceClients()
	}
	return clients
}

func (c *checker) foreignNamespaceClients() (out bitset.Set) {
	for _, from := range c.Clients {
		if from.Workload.IsStranger() {
			out.Add(from.Index)
		}
	}
	return out
}

// BlockedDNS returns the outcome of a client's name lookups if policies block them, and the first expectation about
// them does not have one of some verbs. Otherwise it returns nil.
func BlockedDNS(x *expect.Expectations, c *facts.Facts, from *model.Client, accepting ...expect.Verb) *facts.Outcome {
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
		rules := expect.About(x.Lines, facts.Part{Line: c.LinesOf[w][i]})
		k := slices.IndexFunc(rules, func(e *expect.Expectation) bool { return e.From.IsClient(from) })
		if o := c.LinesOf[w][i].Of(from); o.Verdict() == facts.Blocked &&
			(k < 0 || !slices.Contains(accepting, rules[k].Verb)) {
			blocked = o
		}
	}
	return blocked
}

// cannotLookUp describes the clients that DNS is closed to, although no expectation says anything about that.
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

// hint suggests a name for a pattern that matches nothing.
func (c *checker) hint(p expect.Pattern) string {
	if p.Domain != "" {
		return " outside the cluster; write a workload as NAMESPACE/NAME and a Service as " + model.ServicePrefix +
			"NAMESPACE/NAME, or end the name of an outside host with a dot"
	}
	var names []string
	for _, w := range c.Workloads {
		names = append(names, w.Name)
	}
	for _, name := range lists.Sorted(c.ServiceAt) {
		names = append(names, model.ServicePrefix+name)
	}
	if slices.Contains(names, p.Name) && p.Port.Protocol != "" {
		return ", because " + p.Name + " does not declare that port"
	}
	return spelling.Hint(p.Name, names)
}
