package tank

import (
	"fmt"
	"runtime"
	"slices"
	"strings"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/report"
)

// The scenario runner decides whether a step had a subject; see package subject. This file lets it judge the calls of a
// Go test as it judges the lines of a file.

// followSubjects starts to record whether the test's calls have a subject.
func (k *Tank) followSubjects() {
	k.lock.Lock()
	defer k.lock.Unlock()
	k.subjects = k.live.Subjects()
	k.subjects.Caller = k.caller
}

// NoOp runs calls that are meant to do nothing, or to check nothing. Like the prefix [noop] in a scenario, it keeps
// them from failing the test or logging a note for that reason.
//
//	k.NoOp(func() { k.Apply(service) }) // applying it again must not disturb anything
func (k *Tank) NoOp(calls func()) *Tank {
	k.t.Helper()
	defer func(was bool) { k.inNoOp = was }(k.inNoOp)
	k.inNoOp = true
	calls()
	return k
}

// libraries are the prefixes of the functions between a test's own code and the runner.
var libraries = []string{
	"towtank/tank.", "towtank/tank/suite.", "towtank/scenarios/runner", "towtank/scenarios/judge",
	"github.com/onsi/gomega",
}

// maxFrames limits how much of the call stack is read.
const maxFrames = 64

// caller identifies the call of the test that runs the current step.
func (k *Tank) caller() subject.Caller {
	var callers [maxFrames]uintptr
	stack := callers[:runtime.Callers(1, callers[:])]
	c := subject.Caller{Stack: fmt.Sprint(k.lineOfDo, stack)}
	frames := runtime.CallersFrames(stack)
	for more := true; more && c.Position == ""; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if !slices.ContainsFunc(libraries, func(prefix string) bool { return strings.HasPrefix(frame.Function, prefix) }) {
			c.Position = fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
	return c
}

// isNegated reports whether the current assertion passes if the calling matcher does not match. Gomega does not tell a
// matcher that, so isNegated counts the negations on the call stack, up to the assertion.
func isNegated() (negated bool) {
	var callers [maxFrames]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		name, isGomega := strings.CutPrefix(frame.Function, "github.com/onsi/gomega/")
		receiver, method, _ := strings.Cut(name, ").")
		switch {
		case !isGomega:
		case name == "matchers.(*NotMatcher).Match":
			negated = !negated
		case !strings.HasSuffix(receiver, "Assertion"):
		case method == "To" || method == "Should":
			return negated
		case method == "NotTo" || method == "ToNot" || method == "ShouldNot":
			return !negated
		}
	}
	return negated
}

// judgeStep returns an error if the last step, which a matcher has run, had no subject. It accepts the given reasons.
func (k *Tank) judgeStep(accepted ...subject.Reason) error {
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.subjects.JudgeMatcher(accepted...)
}

// judgeMatch is like judgeStep for what a matcher has found out itself. The text describes the assertion, and the check
// may be nil.
func (k *Tank) judgeMatch(text string, check subject.Check) error {
	k.lock.Lock()
	defer k.lock.Unlock()
	k.subjects.Later(check)
	k.subjects.EndRound(subject.Step{Text: text, NoOp: k.inNoOp})
	return k.subjects.JudgeMatcher()
}

// judgeCalls logs a note for each call without a subject, and returns the text of those that fail the test.
func (k *Tank) judgeCalls() (failures string) {
	k.t.Helper()
	k.lock.Lock()
	verdicts := k.live.Verdicts()
	k.lock.Unlock()
	for _, v := range verdicts {
		text := fmt.Sprintf("%s: %s\n  %s\n", v.Position, v.Step.Text, report.Sentence(v.Message))
		if v.Fails {
			failures += text
		} else {
			k.t.Logf("tank: note: %s", text)
		}
	}
	return failures
}
