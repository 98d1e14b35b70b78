package invariant

// Verdict is the result of applying one rule to one observation. A function that applies a rule returns a Verdict, so
// that each of its exits states its result. Judge.Record counts the Verdict, and rejects the zero value.
type Verdict struct {
	outcome outcome
	reason  Reason
	failure *Failure
	// findExemption returns the exemption that accepts the failure, or nil. It ignores the exemptions in disabled. The
	// function is nil if the rule is applied without exemptions.
	findExemption func(disabled []string) *Exemption
}

type outcome int

const (
	passed outcome = iota + 1
	passedForReason
	notJudged
	failed
)

// Reason names the cause for which an observation was not compared with a rule's expectation.
type Reason string

// The values of Reason that the rules of several packages use.
const (
	// Unsettled means that a node on which the result depends has a fault or unfinished work.
	Unsettled Reason = "unsettled"
	// NoExpectation means that the reference model does not predict a result.
	NoExpectation Reason = "no-expectation"
	// TypedCommand means that the scenario has run a command on a node, which may be meant to change the result.
	TypedCommand Reason = "typed-command"
	// NoAnswer means that the rule needs a connection that works. Another rule judges the connection's failure.
	NoAnswer Reason = "no-answer"
	// NotSent means that the client cannot open the connection that the rule needs.
	NotSent Reason = "not-sent"
)

// Decide returns the Verdict of a comparison with the rule's expectation. The failure f is nil if the observation meets
// the expectation. No exemption applies; see Check.Decide.
func Decide(f *Failure) Verdict {
	if f == nil {
		return Verdict{outcome: passed}
	}
	return Verdict{outcome: failed, failure: f}
}

// PassBecause returns the Verdict for an observation of which the rule demands nothing, for the given reason. An
// example is a client's first connection under session affinity. Such a pass does not count as judged.
func PassBecause(reason Reason) Verdict { return Verdict{outcome: passedForReason, reason: reason} }

// NotJudged returns the Verdict for an observation that may violate the rule, although the check cannot tell.
func NotJudged(reason Reason) Verdict { return Verdict{outcome: notJudged, reason: reason} }
