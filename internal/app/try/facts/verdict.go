package facts

import (
	"fmt"
	"slices"
	"strings"

	"towtank/internal/app/try/lists"
)

// Verdict tells whether the connections from a client reach a target.
type Verdict string

// These are the possible verdicts on the connections from a client to a target.
const (
	Reached   Verdict = "reached"   // every connection succeeds
	Unreached Verdict = "unreached" // a connection fails for a reason other than a policy
	Blocked   Verdict = "blocked"   // policies drop at least one connection
	Unknown   Verdict = "unknown"   // the result depends on something that is not simulated
	None      Verdict = "none"      // the target is not meant for the client
)

// Signs has the symbol that the result table shows for each verdict.
var Signs = map[Verdict]string{Reached: "✓", Unreached: "✗", Blocked: "blocked", Unknown: "?", None: "-"}

// Sign returns the text that shows the outcome in a cell of the result table, such as "✓" or "blocked 1 of 3". The text
// includes no reasons.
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

// IsBroken reports whether a connection failed for a reason other than a policy. o may be nil.
func (o *Outcome) IsBroken() bool { return o != nil && o.Broken }

// IsEmpty reports whether the target has no endpoints in the input but may have some in a real cluster, such as Pods
// that an operator creates.
func (o *Outcome) IsEmpty() bool {
	return o != nil && slices.ContainsFunc(o.Causes, func(why *Cause) bool { return why.Empty })
}

// OnlyItself reports whether the outcome consists only of successful connections from a Pod to itself.
func (o *Outcome) OnlyItself() bool { return o.Itself && !o.Passed && !o.Stopped }

// Closes reports whether access gets worse when the outcome changes from o to newOutcome. Access gets worse if more
// backends are unreachable. It also gets worse if a workload's port goes from open to partly or fully closed, or from
// partly open to fully closed.
func (o *Outcome) Closes(newOutcome *Outcome) bool {
	return newOutcome.Dead > o.Dead || slices.ContainsFunc(newOutcome.Shut, func(d ReachedPort) bool {
		return containsPort(o.Open, d) && (!containsPort(o.Shut, d) || !containsPort(newOutcome.Open, d))
	})
}

// HasVerdict reports whether the outcome has a verdict other than None. The verdict is None if there is no connection
// to test, as for a headless or ExternalName Service.
func (o *Outcome) HasVerdict() bool { return o.Simulated() != None }

// AsSimulated returns the outcome as if each domain name really had the address that the simulation invented for it. It
// removes the entries of o.Doubts that arise because the real address is unknown. It does not modify o.
func (o *Outcome) AsSimulated() *Outcome {
	ofAddress := func(why *Cause) bool { return why.OfAddress }
	if o == nil || !slices.ContainsFunc(o.Doubts, ofAddress) {
		return o
	}
	same := *o
	same.Doubts = slices.DeleteFunc(slices.Clone(o.Doubts), ofAddress)
	return &same
}

// MayPass reports whether at least one connection of the outcome gets through, or a real cluster may give a different
// verdict than the simulation.
func (o *Outcome) MayPass() bool { return o.Level() >= SomePass || o.Doubtful() }

// SeenAs describes the source addresses that the target sees for the client. It returns the entries of o.Seen, sorted
// and joined by "or".
func (o *Outcome) SeenAs() string { return strings.Join(slices.Sorted(slices.Values(o.Seen)), " or ") }

// Address describes the source address that the target sees for the client, like SeenAs. For an Egress IP that a pool
// allocated, the text also includes the IP that was allocated in the simulation.
func (o *Outcome) Address() string {
	if seen := o.SeenAs(); !strings.Contains(seen, " from pool ") {
		return seen
	}
	return fmt.Sprintf("%s (%s)", lists.Summarize(o.As), o.SeenAs())
}

// isKnown reports whether the input manifests are enough to decide the outcome. A connection to an endpoint outside the
// simulation counts as decided, although that endpoint's answer is unknown.
func (o *Outcome) isKnown() bool {
	return !o.Doubtful() && !slices.ContainsFunc(o.Causes, func(why *Cause) bool {
		return why.Verdict == Unknown && !why.Leaves
	})
}

// IsOpen reports whether every connection is certain to get through.
func (o *Outcome) IsOpen() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == AllPass) }

// IsClosed reports whether it is certain that no connection gets through, except from a Pod to itself.
func (o *Outcome) IsClosed() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == NonePass) }
