// Package failure has the typed reasons why a step of a scenario fails. Reports print the text of a Reason, and the
// shrinker compares its Cause.
package failure

import (
	"fmt"
	"time"

	"towtank/scenarios/judge/outage"
)

// Cause identifies a reason without its wording. Causes are comparable.
type Cause struct {
	Kind Kind
	// Values encodes the names and field values that distinguish two mistakes of one Kind. It is only for comparison.
	Values string
	// Unsettled is set if the nodes may not have seen a recent change of API objects.
	Unsettled bool
}

// Of returns the Cause of kind k with the given values, which may include an underlying Cause. The shrinker preserves
// these values, so they should not depend on unrelated steps.
func (k Kind) Of(values ...any) Cause { return Cause{Kind: k, Values: fmt.Sprintln(values...)} }

// Reason is a Cause with its explanation for the user. The zero value means that no reason is known.
type Reason struct {
	Cause Cause
	// Text has no final full stop.
	Text string
	// Opinion is the reference model's view of the failed expectation. It is set only while a scenario is shrunk.
	Opinion Opinion
}

// Textf returns the Reason that has the cause c and the formatted text.
func (c Cause) Textf(format string, args ...any) Reason {
	return Reason{Cause: c, Text: fmt.Sprintf(format, args...)}
}

// Found reports whether a reason is known.
func (r Reason) Found() bool { return r.Cause.Kind != Unknown }

// Details are the typed facts about the result of a step, from which its explanation is printed.
type Details struct {
	Reason Reason
	// Unserved is set if the step's connections failed, and only the absent kube-proxy would have served them. It is
	// also set if the step expected that failure.
	Unserved Reason
	// FirstLoss and LastLoss are the times at which a stream lost packets, since the start of the run.
	FirstLoss, LastLoss time.Duration
	// Gaps are the outages of a stream. Their times also count from the start of the run.
	Gaps []outage.Gap
}
