package gate

import (
	"slices"

	"towtank/internal/try/facts"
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
	if l.Guessed() && ((what == Gained && !p.was.IsBroken()) || (what == Lost && !p.is.IsBroken())) {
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
	case a == facts.Absent && b == facts.Absent:
		return ""
	case a == facts.Absent && (is.Broken || (p.needed && is.Verdict() == facts.Blocked)):
		return Broken
	case a == facts.Absent && is.Verdict() == facts.Unknown && (b >= facts.SomeWays || is.Doubtful()):
		return Unsure
	case a == facts.Absent && b >= facts.SomeWays && !is.OnlyItself():
		return Gained
	case b == facts.Absent && (a >= facts.SomeWays || was.IsEmpty()):
		return Lost
	case b == facts.Absent && was.Doubtful():
		return Unsure
	case a == facts.Absent || b == facts.Absent:
		return ""
	case was.Itself && is.Itself && !is.Broken && !was.Broken && (was.OnlyItself() || is.OnlyItself()):
		return "" // one input has a single replica, which always reaches itself
	case is.Broken && !was.Broken && a >= facts.SomeWays:
		return Lost
	}
	worse := b < a
	better := b > a
	if a == facts.SomeWays && b == facts.SomeWays {
		worse, better = was.Closes(is), is.Closes(was)
	}
	if was.Doubtful() || is.Doubtful() {
		edited := func(why *facts.Cause) bool {
			return (why.Of != nil && p.foreignChanged) || len(c.changedAmong(why.Policies)) > 0
		}
		switch {
		case worse && !was.Doubtful() && is.Certain:
			return Lost
		case worse, better, was.Doubtful() != is.Doubtful(), slices.ContainsFunc(was.Doubts, edited),
			slices.ContainsFunc(is.Doubts, edited):
			return Unsure
		}
		return ""
	}
	wasKnown := was.Simulated() != facts.Unknown
	isKnown := is.Simulated() != facts.Unknown
	switch seen := was.SeenAs(); {
	case worse:
		return Lost
	case wasKnown && !isKnown && b >= facts.SomeWays:
		return Unsure
	case better, !wasKnown && isKnown && b >= facts.SomeWays:
		return Gained
	case seen != "" && is.SeenAs() != "" && seen != is.SeenAs() && (was.As == nil || !slices.Equal(was.As, is.As)):
		return Address
	}
	return ""
}
