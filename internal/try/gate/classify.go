package gate

import (
	"slices"

	"towtank/internal/try/facts"
)

// This file classifies how connections have changed, from their outcomes in two clusters.

// classify returns how a client's connections to the target port l have changed, such as Lost or Gained. p.was and p.is
// are their outcomes in the older and the newer cluster. The result is "" if there is nothing to report.
//
// The result is Unsure instead of Lost if perhaps nobody uses the connection. Examples are a client that the manifests
// do not contain, and a port that the target does not declare.
func (c *comparison) classify(p outcomePair, l *facts.Line) string {
	what := c.difference(p)
	if what == Unsure && l.Domain != nil {
		// A rule for a name that no longer applies is a loss, even if some network might have the name's address.
		p.was, p.is = p.was.AsSimulated(), p.is.AsSimulated()
		if c.difference(p) == Lost {
			return Lost
		}
	}
	if (p.absent || p.replaced) && what == Lost {
		return Unsure
	}
	if l.Workload.IsAbsent() {
		return what
	}
	if what == "" && p.was.IsEmpty() && c.summary[l.Object] != "" && !c.relabelled[l.Object] {
		return Unsure
	}
	if l.IsPortGuessed() && ((what == Gained && !p.was.IsBroken()) || (what == Lost && !p.is.IsBroken())) {
		return Unsure
	}
	return what
}

// difference compares the older and the newer outcome in the pair p. It returns the kind of change, such as Lost or
// Gained, or "" if the outcomes are equivalent.
func (c *comparison) difference(p outcomePair) string {
	was := p.was
	is := p.is
	a := was.Level()
	b := is.Level()
	switch {
	case a == facts.Absent || b == facts.Absent:
		return oneSidedDifference(p)
	case was.Itself && is.Itself && !is.Broken && !was.Broken && (was.OnlyItself() || is.OnlyItself()):
		return "" // one input has a single replica, which always reaches itself
	case is.Broken && !was.Broken && a >= facts.SomePass:
		return Lost
	}
	worse := b < a
	better := b > a
	if a == facts.SomePass && b == facts.SomePass {
		worse, better = was.Closes(is), is.Closes(was)
	}
	if was.Doubtful() || is.Doubtful() {
		return c.doubtfulDifference(p, worse, better)
	}
	wasKnown := was.Simulated() != facts.Unknown
	isKnown := is.Simulated() != facts.Unknown
	switch seen := was.SeenAs(); {
	case worse:
		return Lost
	case wasKnown && !isKnown && b >= facts.SomePass:
		return Unsure
	case better, !wasKnown && isKnown && b >= facts.SomePass:
		return Gained
	case seen != "" && is.SeenAs() != "" && seen != is.SeenAs() && (was.As == nil || !slices.Equal(was.As, is.As)):
		return Address
	}
	return ""
}

// oneSidedDifference returns the kind of change for a connection that is missing from at least one of the two compared
// clusters, for example because its target is new. It returns "" if there is nothing to report.
func oneSidedDifference(p outcomePair) string {
	before := p.was.Level()
	after := p.is.Level()
	switch {
	case before == facts.Absent && after == facts.Absent:
		return ""
	case before == facts.Absent && (p.is.Broken || (p.needed && p.is.Verdict() == facts.Blocked)):
		return Broken
	case before == facts.Absent && p.is.Verdict() == facts.Unknown && (after >= facts.SomePass || p.is.Doubtful()):
		return Unsure
	case before == facts.Absent && after >= facts.SomePass && !p.is.OnlyItself():
		return Gained
	case after == facts.Absent && (before >= facts.SomePass || p.was.IsEmpty()):
		return Lost
	case after == facts.Absent && p.was.Doubtful():
		return Unsure
	}
	return ""
}

// doubtfulDifference returns Lost, Unsure or "" (no change) for connections whose old outcome p.was or new outcome p.is
// is uncertain. An outcome is uncertain if a real cluster may behave differently from the simulation. isWorse is true
// if fewer connections get through in the newer simulation than in the older one, and isBetter is true if more do.
func (c *comparison) doubtfulDifference(p outcomePair, isWorse, isBetter bool) string {
	hasChangedPolicy := func(why *facts.Cause) bool {
		return (why.Of != nil && p.foreignChanged) || len(c.changedAmong(why.Policies)) > 0
	}
	switch {
	case isWorse && !p.was.Doubtful() && p.is.Certain:
		return Lost
	case isWorse, isBetter, p.was.Doubtful() != p.is.Doubtful():
		return Unsure
	case slices.ContainsFunc(p.was.Doubts, hasChangedPolicy), slices.ContainsFunc(p.is.Doubts, hasChangedPolicy):
		return Unsure
	}
	return ""
}
