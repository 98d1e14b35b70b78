package facts

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/try/lists"
)

// Verdict says whether a target is reached.
type Verdict string

// The verdicts.
const (
	Reached   Verdict = "reached"   // by every connection
	Unreached Verdict = "unreached" // by at least one
	Blocked   Verdict = "blocked"   // policies drop at least one, as they are meant to; the others are answered
	Unknown   Verdict = "unknown"   // it depends on what is not simulated
	None      Verdict = "none"      // the target is not meant for the client
)

var Signs = map[Verdict]string{Reached: "✓", Unreached: "✗", Blocked: "blocked", Unknown: "?", None: "-"}

// Sign is the verdict of an outcome as a cell shows it, without reasons.
func (o *Outcome) Sign() string {
	switch verdict := o.Verdict(); {
	case o.Level() == Absent:
		return Signs[None]
	case verdict == None: // the name of a Service without an address
		return Signs[Reached]
	case verdict != Unknown && o.Failed > 0 && o.Failed < o.Tried:
		return fmt.Sprintf("%s %d of %d", Signs[verdict], o.Failed, o.Tried)
	default:
		return Signs[verdict]
	}
}

func (o *Outcome) IsBroken() bool { return o != nil && o.Broken }

// IsEmpty reports whether the target has endpoints that the input does not show, such as the Pods of an operator.
func (o *Outcome) IsEmpty() bool {
	return o != nil && slices.ContainsFunc(o.Causes, func(why *Cause) bool { return why.Empty })
}

// OnlyItself reports whether the only connection of an outcome is that of a Pod to itself, and that works.
func (o *Outcome) OnlyItself() bool { return o.Itself && !o.Passed && !o.Stopped }

// Closes reports whether some door is less open in another outcome.
func (o *Outcome) Closes(other *Outcome) bool {
	return other.Dead > o.Dead || slices.ContainsFunc(other.Shut, func(d Door) bool {
		return containsPort(o.Open, d) && (!containsPort(o.Shut, d) || !containsPort(other.Open, d))
	})
}

// Judged reports whether an outcome is of connections, and not of a Service that has only a name.
func (o *Outcome) Judged() bool { return o.Simulated() != None }

// AsSimulated returns an outcome without its doubts about the real address of a name.
func (o *Outcome) AsSimulated() *Outcome {
	ofAddress := func(why *Cause) bool { return why.OfAddress }
	if o == nil || !slices.ContainsFunc(o.Doubts, ofAddress) {
		return o
	}
	same := *o
	same.Doubts = slices.DeleteFunc(slices.Clone(o.Doubts), ofAddress)
	return &same
}

// MayPass reports whether some connection of an outcome may get through.
func (o *Outcome) MayPass() bool { return o.Level() >= SomeWays || o.Doubtful() }

func (o *Outcome) SeenAs() string { return strings.Join(slices.Sorted(slices.Values(o.Seen)), " or ") }

// Address says how a client is seen.
func (o *Outcome) Address() string {
	if seen := o.SeenAs(); !strings.Contains(seen, " from pool ") {
		return seen
	}
	return fmt.Sprintf("%s (%s)", lists.Some(o.As), o.SeenAs())
}

// isKnown reports whether the input decides an outcome. It does not matter what happens at an endpoint outside.
func (o *Outcome) isKnown() bool {
	return !o.Doubtful() && !slices.ContainsFunc(o.Causes, func(why *Cause) bool {
		return why.Verdict == Unknown && !why.Leaves
	})
}

// IsOpen reports whether every connection is certain to get through.
func (o *Outcome) IsOpen() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == AllWays) }

// IsClosed reports whether it is certain that none does. A Pod may always reach itself.
func (o *Outcome) IsClosed() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == NoWay) }
