package gate

import (
	"slices"

	"towtank/internal/app/try/facts"
)

// This file classifies how connections have changed, from their outcomes in two clusters.

// classify returns the kind of change, such as Lost or Gained, for the outcomes p at the target l, or "" if nothing has
// changed. It weakens a change to Unsure if the client, the target or the port may not really be in use.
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

// difference returns the kind of change between the two outcomes of p, or "" if they are equivalent.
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

// oneSidedDifference is the part of difference for connections that at least one of the two clusters does not have.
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

// doubtfulDifference is the part of difference for outcomes of which at least one is doubtful. worse and better
// describe how the simulated result has changed.
func (c *comparison) doubtfulDifference(p outcomePair, worse, better bool) string {
	hasChangedPolicy := func(why *facts.Cause) bool {
		return (why.Of != nil && p.foreignChanged) || len(c.changedAmong(why.Policies)) > 0
	}
	switch {
	case worse && !p.was.Doubtful() && p.is.Certain:
		return Lost
	case worse, better, p.was.Doubtful() != p.is.Doubtful():
		return Unsure
	case slices.ContainsFunc(p.was.Doubts, hasChangedPolicy), slices.ContainsFunc(p.is.Doubts, hasChangedPolicy):
		return Unsure
	}
	return ""
}
