package subject

import (
	"cmp"
	"errors"
	"slices"
)

// Ledger collects what the steps of one run report, and judges it. Each time that a line runs is a round. A line has a
// subject if any of its rounds had one.
//
// A step reports with Lacks, Later and Acts, and the runner then calls EndRound.
type Ledger struct {
	// Caller is set in Go tests. It identifies the call that runs the current step, which takes the place of the line.
	Caller func() Caller

	current round
	last    *round
	byPlace map[place]*entry
	entries []*entry // in the order of their first rounds
}

// Caller identifies a call in a Go test. The rounds of a loop have the same Caller.
type Caller struct {
	// Stack identifies the call by its call stack. It is only compared, and never printed.
	Stack string
	// Position is the file and line of the call.
	Position string
}

// Step identifies a step that has run.
type Step struct {
	Line, Index int
	// Text is the whole step, and Command its first word.
	Text, Command string
	// NoOp is set if the author has marked the line as meant to do nothing.
	NoOp bool
	// Failed is set if the step's expectation has failed.
	Failed bool
}

// place identifies a line of a file by its number, or a call in a Go test by its stack.
type place struct {
	line int
	// stack is Caller.Stack. command is the step's command, because one call in a Go test can run several commands.
	stack, command string
}

// entry holds the rounds of one line.
type entry struct {
	step     Step
	position string
	rounds   []*round
	// hasSubject is set once a round is known to have had a subject. Later rounds are then not kept.
	hasSubject bool
}

// round holds the reports of one step.
type round struct {
	// The step had a subject if none of checks reports a finding, and if any of actions reports none.
	checks, actions []Check
	// isJudged is set if the step is marked with [noop], or if a matcher has already returned the round's finding to
	// its caller.
	isJudged bool
}

// Verdict is the result for a line without a subject.
type Verdict struct {
	Step Step
	// Position is Caller.Position in a Go test, and otherwise empty.
	Position string
	Reason   Reason
	// Message names the mistake and gives the remedy. It has no final full stop.
	Message string
	// Fails is set if the run fails. Otherwise the verdict is a note.
	Fails bool
}

// Lacks reports that the current step has no subject. It ignores the zero Finding.
func (l *Ledger) Lacks(f Finding) {
	if f.Found() {
		l.Later(f.Check())
	}
}

// Later reports that c will tell whether the current step had a subject.
func (l *Ledger) Later(c Check) {
	if c != nil {
		l.current.checks = append(l.current.checks, c)
	}
}

// Acts reports one of several actions of the current step, such as the action on one node of *. One action with a
// subject is enough.
func (l *Ledger) Acts(c Check) {
	l.current.actions = append(l.current.actions, c)
}

// Contradiction returns the verdict for the current step if it must fail at once.
func (l *Ledger) Contradiction() (v Verdict, found bool) {
	for _, f := range l.current.findings() {
		if f.severity() == failsAtOnce {
			return Verdict{Reason: f.Reason, Message: l.message(f), Fails: true}, true
		}
	}
	return Verdict{}, false
}

// DropRound forgets the reports of a step that was skipped, or could not run.
func (l *Ledger) DropRound() {
	l.current = round{}
	l.last = nil
}

// EndRound files the reports since the last round under the line of s.
func (l *Ledger) EndRound(s Step) {
	ended := l.current
	l.current = round{}
	ended.isJudged = s.NoOp
	l.last = &ended
	e := l.entryOf(s)
	isPlain := len(ended.checks) == 0 && (len(ended.actions) == 0 || slices.ContainsFunc(ended.actions, isNil))
	// In a Go test, a failed expectation is the pass of a negated matcher, so it needs a subject too.
	if isPlain || s.NoOp || (s.Failed && l.Caller == nil) {
		e.hasSubject = true
		e.rounds = nil
	}
	if !e.hasSubject {
		e.rounds = append(e.rounds, &ended)
	}
}

func isNil(c Check) bool { return c == nil }

func (l *Ledger) entryOf(s Step) *entry {
	key := place{line: s.Line}
	var caller Caller
	if l.Caller != nil {
		caller = l.Caller()
		key = place{stack: caller.Stack, command: s.Command}
	}
	if l.byPlace == nil {
		l.byPlace = map[place]*entry{}
	}
	e := l.byPlace[key]
	if e == nil || key == (place{}) { // the lines that a program builds have no numbers
		e = &entry{step: s, position: caller.Position}
		l.byPlace[key] = e
		l.entries = append(l.entries, e)
	}
	return e
}

// ChangedNothing reports whether the last round was an action that left everything as it was.
func (l *Ledger) ChangedNothing() bool {
	return slices.ContainsFunc(l.last.findings(), func(f Finding) bool {
		return f.Reason == Unchanged || f.Reason == WrongState
	})
}

// JudgeMatcher judges the last round at once, for a matcher of package tank, which names the reasons that it accepts.
// A finding that does not fail the matcher remains for Judge.
func (l *Ledger) JudgeMatcher(accepted ...Reason) error {
	if l.last == nil || l.last.isJudged {
		return nil
	}
	l.last.checks = slices.DeleteFunc(l.last.checks, func(c Check) bool {
		return slices.Contains(accepted, c().Reason)
	})
	for _, f := range l.last.findings() {
		if rules[f.Reason].failsMatcher || f.severity() >= fails {
			l.last.isJudged = true
			return errors.New(l.message(f))
		}
	}
	return nil
}

// Judge returns a verdict for each line without a subject, in the order in which the lines first ran. It then forgets
// all lines.
func (l *Ledger) Judge() (verdicts []Verdict) {
	for _, e := range l.entries {
		if f := e.finding(); f.Found() {
			verdicts = append(verdicts, l.VerdictOf(e.step, e.position, f))
		}
	}
	l.entries = nil
	l.byPlace = nil
	return verdicts
}

// VerdictOf judges one finding about the step s.
func (l *Ledger) VerdictOf(s Step, position string, f Finding) Verdict {
	return Verdict{Step: s, Position: position, Reason: f.Reason, Message: l.message(f), Fails: f.severity() >= fails}
}

func (l *Ledger) message(f Finding) string {
	r := rules[f.Reason]
	remedy := r.remedy
	mark := "give the line the prefix [noop]"
	if l.Caller != nil {
		remedy = cmp.Or(r.goRemedy, r.remedy)
		mark = "put the call inside Tank.NoOp"
	}
	if r.mayBeMeant {
		remedy += ". If this is meant, " + mark
	}
	return f.Text + ". " + remedy
}

// finding returns the zero Finding if any round had a subject. Otherwise it returns the mildest of the rounds'
// findings, so that a line fails only if each of its rounds would.
func (e *entry) finding() (mildest Finding) {
	for _, r := range e.rounds {
		if r.isJudged {
			continue
		}
		findings := r.findings()
		if len(findings) == 0 {
			return Finding{}
		}
		worst := slices.MaxFunc(findings, bySeverity)
		if !mildest.Found() || worst.severity() < mildest.severity() {
			mildest = worst
		}
	}
	return mildest
}

func bySeverity(a, b Finding) int { return cmp.Compare(a.severity(), b.severity()) }

func (r *round) findings() (findings []Finding) {
	for _, c := range r.checks {
		if f := c.run(); f.Found() {
			findings = append(findings, f)
		}
	}
	var ofActions []Finding
	for _, c := range r.actions {
		f := c.run()
		if !f.Found() {
			return findings
		}
		ofActions = append(ofActions, f)
	}
	if len(ofActions) > 0 {
		findings = append(findings, slices.MinFunc(ofActions, bySeverity))
	}
	return findings
}
