// Package subject decides whether the steps of a passing run have proved anything.
//
// A step has no subject if it could not have failed or had nothing to act on: an expectation compared no packet, an
// action changed nothing, or a fault met nothing. The step reports that as a Finding with a typed Reason. The Ledger
// collects the findings of each line, and judges them at the end of the run by the table in this file.
//
// History and Conditions record what steps need to know in order to report: which objects have existed, and which
// faults are in place.
package subject

import "fmt"

// Reason says why a step had no subject. Its values appear in JSON results.
type Reason string

// The reasons why an expectation has no subject.
const (
	StreamNeverArrived   Reason = "stream-never-arrived"
	SameByLuck           Reason = "same-by-luck"
	EndpointByLuck       Reason = "endpoint-by-luck"
	OneConnection        Reason = "one-connection"
	NotSent              Reason = "not-sent"
	StreamTooShort       Reason = "stream-too-short"
	NotSentSinceChange   Reason = "not-sent-since-change"
	NoArrivalSinceChange Reason = "no-arrival-since-change"
	BalancerUndecided    Reason = "balancer-undecided"
	IntervalTooLong      Reason = "interval-too-long"
	NeverExisted         Reason = "never-existed"
	ImpossibleValue      Reason = "impossible-value"
	NotComparable        Reason = "not-comparable"
	UnknownAddress       Reason = "unknown-address"
	NothingArrived       Reason = "nothing-arrived"
	Unsettled            Reason = "unsettled"
	RolloutUnfinished    Reason = "rollout-unfinished"
	RestartStuck         Reason = "restart-stuck"
	OtherError           Reason = "other-error"
	NodeIsOff            Reason = "node-is-off"
	TextNeverSeen        Reason = "text-never-seen"
	StreamUnchecked      Reason = "stream-unchecked"
	NegatedInVain        Reason = "negated-in-vain"
	TinyDuration         Reason = "tiny-duration"
)

// The reasons why an action or a fault has no subject.
const (
	WrongState     Reason = "wrong-state"
	NeverRead      Reason = "never-read"
	NeverApplied   Reason = "never-applied"
	FilesSkipped   Reason = "files-skipped"
	Unchanged      Reason = "unchanged"
	SelectsNoPod   Reason = "selects-no-pod"
	FaultNotMet    Reason = "fault-not-met"
	FaultPartlyMet Reason = "fault-partly-met"
	CutsNoLink     Reason = "cuts-no-link"
	TableNotUsed   Reason = "table-not-used"
	StandbyDown    Reason = "standby-down"
	LossExcused    Reason = "loss-excused"
)

// severity says what a Reason does to a run. The values are ordered from mild to severe.
type severity int

const (
	// notes only prints a note.
	notes severity = iota
	// fails fails the run at its end.
	fails
	// failsAtOnce fails the step itself, because its pass would contradict the manual.
	failsAtOnce
)

// rule says how a Reason is judged.
type rule struct {
	severity severity
	// failsMatcher is set if the reason fails a matcher of package tank, whatever the severity and the defaults.
	failsMatcher bool
	// mayBeMeant is set if a correct test may have such a line on purpose, so the message should explain how to mark
	// it.
	mayBeMeant bool
	// remedy is a sentence without its full stop.
	remedy string
	// goRemedy replaces remedy in Go tests, if it is set.
	goRemedy string
}

// rules is the one table that says which reasons fail a run. docs/reference/scenarios.md lists it.
var rules = map[Reason]rule{
	StreamNeverArrived: {
		severity:     failsAtOnce,
		failsMatcher: true,
		remedy:       "To show that nothing gets through, expect arrived=0",
		goRemedy:     "To show that nothing gets through, use NeverArrive",
	},
	SameByLuck: {
		severity: failsAtOnce,
		remedy:   "Only session affinity, or a single endpoint, keeps new connections at one endpoint",
	},
	EndpointByLuck: {
		severity: fails,
		remedy:   "Expect what is true of every endpoint, or give the Service session affinity",
	},
	OneConnection: {
		severity: fails,
		remedy:   "Add an option such as count=10",
	},
	NotSent: {
		severity:     fails,
		mayBeMeant:   true,
		failsMatcher: true,
		remedy:       "If a Pod is still starting, add settle before this line",
		goRemedy:     "If a Pod is still starting, call Settle first",
	},
	StreamTooShort: {
		severity:     notes,
		failsMatcher: true,
		remedy:       "Add advance before this line",
		goRemedy:     "Call Settle or Advance first",
	},
	NotSentSinceChange: {
		severity: fails,
		remedy:   "Add settle and then advance before this line, because many changes settle in no time",
		goRemedy: "Call Advance first",
	},
	NoArrivalSinceChange: {
		severity: fails,
		remedy:   "Let it run until it has recovered. If the outage is meant to last, also expect arrived<=N",
		goRemedy: "Let it run until it has recovered. If the outage is meant to last, use Tank.NoOp",
	},
	BalancerUndecided: {
		severity:     fails,
		mayBeMeant:   true,
		failsMatcher: true,
		remedy:       "Add advance before this line, so that the stream sees what the removal causes",
		goRemedy:     "Call Advance first, so that the stream sees what the removal causes",
	},
	IntervalTooLong: {
		severity:     fails,
		failsMatcher: true,
		remedy:       "Give the stream a shorter interval with every=D",
	},
	NeverExisted: {
		severity:     fails,
		mayBeMeant:   true,
		failsMatcher: true,
		remedy:       "Check the spelling and the namespace",
	},
	ImpossibleValue: {
		severity: fails,
		remedy:   "Correct the value",
	},
	NotComparable: {
		severity:     notes,
		failsMatcher: true,
		remedy:       "Compare with an address or a port that exists now",
	},
	UnknownAddress: {
		severity:     notes,
		failsMatcher: true,
		remedy:       "Check the address. If it is meant to be unused, give the line the prefix [noop]",
		goRemedy:     `If that is intended, use Experience("drop")`,
	},
	NothingArrived: {
		severity: notes,
		remedy:   "Also say how much must arrive, with ok, lost or arrived",
	},
	Unsettled: {
		severity: notes,
		remedy:   "Add settle before this line",
	},
	RolloutUnfinished: {
		severity: notes,
		remedy:   "Add settle, which waits for a rollout, or find out why that Pod does not start",
		goRemedy: "Call Settle, which waits for a rollout, or find out why that Pod does not start",
	},
	RestartStuck: {
		severity:     notes,
		failsMatcher: true,
		remedy:       "Only the old Pods have replied, so find out why that Pod does not start",
	},
	OtherError: {
		severity: notes,
		remedy:   "Name the error that you mean, with expect error=TEXT",
	},
	NodeIsOff: {
		severity: notes,
		remedy:   "Move the line to where the node runs",
	},
	TextNeverSeen: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "Compare the text with the output of dump",
	},
	StreamUnchecked: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "End the stream with stream-stop and an expectation",
		goRemedy:   "Check the stream with a matcher, such as LoseNothing",
	},
	NegatedInVain: {
		severity: fails,
		remedy:   "Assert what should happen instead",
	},
	TinyDuration: {
		severity: fails,
		remedy:   "Use a longer duration",
		goRemedy: "A time.Duration counts nanoseconds, so write 30*time.Second, and not 30",
	},
	WrongState: {
		severity:   fails,
		mayBeMeant: true,
		remedy:     "Correct the line, or remove it",
	},
	NeverRead: {
		severity: fails,
		remedy:   "An agent reads its settings when it starts, so add agent N restart",
	},
	NeverApplied: {
		severity: fails,
		remedy:   "Apply the file, or remove it",
	},
	FilesSkipped: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "Add an apply line for each subdirectory",
	},
	Unchanged: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "Check the names and values",
	},
	SelectsNoPod: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "Compare the selector and the namespace with those of the Pods",
	},
	FaultNotMet: {
		severity:   notes,
		mayBeMeant: true,
		remedy:     "While the fault lasts, make a change or send traffic that it affects, and let time pass",
	},
	FaultPartlyMet: {
		severity: notes,
		remedy:   "Lower the count, or end the fault with fail N clear",
	},
	CutsNoLink: {
		severity: notes,
		remedy:   "To cut off a host behind a router, name the network of the first router on the path instead",
	},
	TableNotUsed: {
		severity: notes,
		remedy:   "Add option datapath=kernel",
	},
	StandbyDown: {
		severity: notes,
		remedy:   "Write owner/IP for the holder, or state the holder first with expect-owner",
		goRemedy: "Use Tank.Holder to find the holder",
	},
	LossExcused: {
		severity: notes,
		remedy:   "Add a probe that states what should happen to this connection",
	},
}

// Reasons returns what each reason does to a run: "fails" or "note".
func Reasons() map[Reason]string {
	effects := map[severity]string{
		failsAtOnce: "fails",
		fails:       "fails",
		notes:       "note",
	}
	all := map[Reason]string{}
	for reason, r := range rules {
		all[reason] = effects[r.severity]
	}
	return all
}

// Finding is a Reason with the details of one step. The zero value means that the step had a subject.
type Finding struct {
	Reason Reason
	// Text names the mistake. It has no final full stop.
	Text string
}

// Textf returns the Finding that has the reason r and the formatted text.
func (r Reason) Textf(format string, args ...any) Finding {
	return Finding{Reason: r, Text: fmt.Sprintf(format, args...)}
}

// Found reports whether the step had no subject.
func (f Finding) Found() bool { return f.Reason != "" }

func (f Finding) severity() severity { return rules[f.Reason].severity }

// A Check is called at the end of a run, when it is known whether its step had a subject. A nil Check stands for a
// step that had one.
type Check func() Finding

// Check returns a Check that reports f.
func (f Finding) Check() Check { return func() Finding { return f } }

// Unless returns a Check that reports f, unless hadSubject returns true by then.
func (f Finding) Unless(hadSubject func() bool) Check {
	return func() Finding {
		if hadSubject() {
			return Finding{}
		}
		return f
	}
}

func (c Check) run() Finding {
	if c == nil {
		return Finding{}
	}
	return c()
}
