package facts

import (
	"fmt"
	"slices"
	"strings"

	"towtank/lib/lists"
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

// IsEmpty reports whether the connections go to a target that has no endpoints in the manifests, but may have some in a
// real cluster. An example is a Service for Pods that a Kubernetes operator creates. o may be nil.
func (o *Outcome) IsEmpty() bool {
	return o != nil && slices.ContainsFunc(o.Causes, func(why *Cause) bool { return why.Empty })
}

// OnlyItself reports whether the outcome consists only of successful connections from a Pod to itself.
func (o *Outcome) OnlyItself() bool { return o.Itself && !o.Passed && !o.Stopped }

// Closes reports whether the client has less access with newOutcome than with o. That is true in these cases:
//
//   - More backends of a route or a webhook are unreachable.
//   - All connections to some port of a workload worked, and now at least one fails.
//   - Some connections to a port of a workload worked, and now all of them fail.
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

// SeenAs returns a description of the client's source address, as the target sees it. If o.Seen has several
// descriptions, they are sorted and joined by "or".
func (o *Outcome) SeenAs() string { return strings.Join(slices.Sorted(slices.Values(o.Seen)), " or ") }

// Address returns a description of the client's source address, as the target sees it. The text is that of SeenAs,
// unless the address is an Egress IP from a pool. In that case the text starts with the IP that was allocated in the
// simulation, followed by the text of SeenAs in parentheses.
func (o *Outcome) Address() string {
	if seen := o.SeenAs(); !strings.Contains(seen, " from pool ") {
		return seen
	}
	return fmt.Sprintf("%s (%s)", lists.Summarize(o.As), o.SeenAs())
}

// isKnown reports whether the manifests alone determine if the connections get through. A connection that is forwarded
// to an endpoint outside the simulation counts as known, although it is unknown whether that endpoint answers.
func (o *Outcome) isKnown() bool {
	return !o.Doubtful() && !slices.ContainsFunc(o.Causes, func(why *Cause) bool {
		return why.Verdict == Unknown && !why.Leaves
	})
}

// IsOpen reports whether every connection is certain to get through.
func (o *Outcome) IsOpen() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == AllPass) }

// IsClosed reports whether it is certain that no connection gets through, except from a Pod to itself.
func (o *Outcome) IsClosed() bool { return o.OnlyItself() || (o.isKnown() && o.Level() == NonePass) }
