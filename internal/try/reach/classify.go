package reach

import "slices"

// This file says what has become of the connections of some clients, from their outcomes in two clusters.

func (o *outcome) isBroken() bool { return o != nil && o.broken }

// isEmpty reports whether the target has endpoints that the input does not show, such as the Pods of an operator.
func (o *outcome) isEmpty() bool {
	return o != nil && slices.ContainsFunc(o.causes, func(why *cause) bool { return why.empty })
}

// guessed reports whether nothing says that a process listens on the port of a line.
func (l *line) guessed() bool {
	return l.undeclared || l.workload != nil && l.workload.assumed == nil && l.port.Protocol == "" &&
		l.dialled.Protocol != ""
}

// classify says what has become of some connections, "" if nothing has.
func (c *comparison) classify(p pair, l *line) string {
	what := c.difference(p)
	if what == Unsure && l.domain != nil {
		// A rule for a name that no longer applies is a loss, even if some network might have the name's address.
		p.was, p.is = p.was.asSimulated(), p.is.asSimulated()
		if c.difference(p) == Lost {
			return Lost
		}
	}
	if p.absent && what == Lost {
		return Unsure
	}
	if l.workload.isAbsent() {
		return what
	}
	if what == "" && p.was.isEmpty() && c.how[l.object] != "" {
		return Unsure
	}
	if l.guessed() && (what == Gained && !p.was.isBroken() || what == Lost && !p.is.isBroken()) {
		return Unsure
	}
	return what
}

func (c *comparison) difference(p pair) string {
	was, is := p.was, p.is
	a, b := was.level(), is.level()
	switch {
	case a == absent && b == absent:
		return ""
	case a == absent && (is.broken || p.needed && is.verdict() == Blocked):
		return Broken
	case a == absent && is.verdict() == Unknown && (b >= someWays || is.doubtful()):
		return Unsure
	case a == absent && b >= someWays && !is.onlyItself():
		return Gained
	case b == absent && (a >= someWays || was.isEmpty()):
		return Lost
	case b == absent && was.doubtful():
		return Unsure
	case a == absent || b == absent:
		return ""
	case was.itself && is.itself && !is.broken && !was.broken && (was.onlyItself() || is.onlyItself()):
		return "" // one input has a single replica, which always reaches itself
	case is.broken && !was.broken && a >= someWays:
		return Lost
	}
	worse, better := b < a, b > a
	if a == someWays && b == someWays {
		worse, better = was.closes(is), is.closes(was)
	}
	if was.doubtful() || is.doubtful() {
		edited := func(why *cause) bool { return why.of != nil && p.retouched || len(c.among(why.policies)) > 0 }
		switch {
		case worse && !was.doubtful() && is.certain:
			return Lost
		case worse, better, was.doubtful() != is.doubtful(), slices.ContainsFunc(was.doubts, edited),
			slices.ContainsFunc(is.doubts, edited):
			return Unsure
		}
		return ""
	}
	wasKnown, isKnown := was.simulated() != Unknown, is.simulated() != Unknown
	switch seen := was.seenAs(); {
	case worse:
		return Lost
	case wasKnown && !isKnown && b >= someWays:
		return Unsure
	case better, !wasKnown && isKnown && b >= someWays:
		return Gained
	case seen != "" && is.seenAs() != "" && seen != is.seenAs() && (was.as == nil || !slices.Equal(was.as, is.as)):
		return Address
	}
	return ""
}

// onlyItself reports whether the only connection of an outcome is that of a Pod to itself, and that works.
func (o *outcome) onlyItself() bool { return o.itself && !o.passed && !o.stopped }

// closes reports whether some door is less open in another outcome.
func (o *outcome) closes(other *outcome) bool {
	return other.dead > o.dead || slices.ContainsFunc(other.shut, func(d door) bool {
		return hasDoor(o.open, d) && (!hasDoor(o.shut, d) || !hasDoor(other.open, d))
	})
}
