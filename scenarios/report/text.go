// Package report writes the results of scenarios: Text for people, JSON for programs, and JUnit for CI servers. Path
// prints packet traces.
package report

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"towtank/scenarios/runner"
)

// Text is a runner.Observer that writes human-readable results to W. A step's line has FILE:LINE, the outcome (ok,
// FAIL, info or skip) and the step. A failure is followed by the expected result, the actual result and the packet's
// trace.
type Text struct {
	runner.Discard
	W io.Writer
	// Verbose also shows the steps that passed.
	Verbose bool
	// Color marks results with ANSI colours.
	Color bool
	// OneOfMany is set if several files run. Unless Verbose is set, only failures and notes are then printed.
	OneOfMany bool
	// Max is how many failures are printed; 0 means all.
	Max int

	file   string
	failed int
}

// The ANSI colours of results.
const (
	red    = "31;1"
	green  = "32"
	yellow = "33"
	cyan   = "36"
	faint  = "2"
)

func (t *Text) paint(code, s string) string {
	if !t.Color {
		return s
	}
	return "\x1b[" + code + "m" + s + "\x1b[0m"
}

// outcomeStyles holds the label and the colour of each outcome.
var outcomeStyles = map[runner.Outcome]struct{ text, color string }{
	runner.Pass: {"ok", green}, runner.Fail: {"FAIL", red}, runner.Info: {"info", cyan},
	runner.Skip: {"skip", yellow},
}

// Step implements runner.Observer. It prints a failed step, up to the limit Max. Unless OneOfMany is set, it also
// prints informational steps, such as traces. If Verbose is set, it prints all other steps too.
func (t *Text) Step(s runner.Step) {
	t.file = s.File
	hasExpectation := !lacksExpectation(s)
	if !hasExpectation {
		// A probe without an expectation is there to show its outcome, so print it as information.
		s.Outcome = runner.Info
	}
	informative := s.Outcome == runner.Info || s.Why != ""
	show := s.Outcome == runner.Fail || t.Verbose || (informative && !t.OneOfMany)
	if !show {
		return
	}
	if s.Outcome == runner.Fail && t.countFailure() {
		return
	}
	word := outcomeStyles[s.Outcome]
	fmt.Fprintf(t.W, "%s:%d %s %s%s\n", s.File, s.Line, t.paint(word.color, word.text), s.Text,
		t.paint(faint, t.comment(s)))
	if s.Why != "" {
		fmt.Fprintf(t.W, "  %s\n", Sentence(s.Why))
	}
	if s.Outcome == runner.Fail || !hasExpectation {
		t.printWantAndGot(s)
	}
	if detail := remainingDetail(s); detail != "" {
		t.printIndented(detail)
	}
	t.printTrace(s)
}

// remainingDetail returns the step's Detail text for printing. For a failed step, it omits a first line of the form
// "want X, got Y", because the report prints both values separately.
func remainingDetail(s runner.Step) string {
	first, rest, _ := strings.Cut(s.Detail, "\n")
	want, _, _ := strings.Cut(s.Want["expect"], " ")
	if s.Outcome == runner.Fail && first == fmt.Sprintf("want %s, got %s", want, s.Got.Verdict) {
		return rest
	}
	return s.Detail
}

// comment returns the comment to print after a step. It has the values of the loop variables and, if Verbose is set,
// what the step's references stood for.
func (t *Text) comment(s runner.Step) string {
	var p []string
	for _, k := range slices.Sorted(maps.Keys(s.Iter)) {
		p = append(p, k+"="+s.Iter[k])
	}
	if t.Verbose {
		for _, k := range slices.Sorted(maps.Keys(s.Resolved)) {
			p = append(p, k+"="+s.Resolved[k])
		}
	}
	if len(p) == 0 {
		return ""
	}
	return "  # " + strings.Join(p, " ")
}

func (t *Text) printWantAndGot(s runner.Step) {
	for _, k := range slices.Sorted(maps.Keys(s.Want)) {
		fmt.Fprintf(t.W, "  want  %s\n", s.Want[k])
	}
	if got := s.Got.String(); got != "" {
		fmt.Fprintf(t.W, "  got   %s\n", got)
	}
}

func (t *Text) printIndented(text string) {
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		fmt.Fprintf(t.W, "  %s\n", line)
	}
}

var sentenceStarts = []string{
	"a", "cannot", "every", "no", "none", "nothing", "one", "only", "the", "there", "these", "this",
}

// Sentence turns an explanation into a sentence by appending a full stop. It capitalizes the first word only if that
// word is a common one such as "no" or "the", so that the name of a Pod, node or host keeps its spelling.
func Sentence(why string) string {
	first, _, _ := strings.Cut(why, " ")
	if slices.Contains(sentenceStarts, first) {
		why = strings.ToUpper(why[:1]) + why[1:]
	}
	return why + "."
}

// lacksExpectation reports whether a scenario step sent packets without stating an expected result. It is false for
// trace steps, and for failed or skipped steps.
func lacksExpectation(s runner.Step) bool {
	hasResult := s.Got.Verdict != "" || s.Got.Lost > 0 // a stream has no verdict
	return s.Outcome != runner.Fail && s.Outcome != runner.Skip && len(s.Want) == 0 && hasResult && !isTrace(s)
}

func isTrace(s runner.Step) bool { return strings.HasPrefix(s.Text, "trace ") }

func (t *Text) printTrace(s runner.Step) {
	Path{Brief: true, Stages: !t.Verbose && !isTrace(s), Drop: isLost(s.Got.Verdict), Mark: t.mark}.Write(t.W,
		s.Trace)
	if isTrace(s) && len(s.Trace) > 0 {
		fmt.Fprintf(t.W, "  %s\n", Verdict(s))
	}
}

// countFailure counts one failure. It returns true if more than t.Max failures have now occurred, so that the caller
// should not print this one. When the limit is first exceeded, countFailure prints a notice. A Max of 0 means no limit.
func (t *Text) countFailure() bool {
	t.failed++
	if t.Max > 0 && t.failed == t.Max+1 {
		fmt.Fprintln(t.W, "further failures are not shown")
	}
	return t.Max > 0 && t.failed > t.Max
}

// Invariant implements runner.Observer. It prints only violations.
func (t *Text) Invariant(i runner.Invariant) {
	if i.OK || t.countFailure() {
		return
	}
	fmt.Fprintf(t.W, "%s:%d %s invariant %d", t.file, i.After, t.paint(red, "FAIL"), i.ID)
	if i.Node != "" {
		fmt.Fprintf(t.W, " on %s", i.Node)
	}
	if title := InvariantTitles[i.ID]; title != "" {
		fmt.Fprintf(t.W, ": %s", title)
	}
	fmt.Fprintln(t.W)
	t.printIndented(i.Detail)
	Path{Brief: true, Stages: !t.Verbose, Drop: true, Mark: t.mark}.Write(t.W, i.Trace)
}

// InvariantTitles maps the number of each invariant to a short statement of what it requires.
var InvariantTitles = map[int]string{
	1:  "what the agent wants is what the node has",
	2:  "nothing of ours dangles or is without an owner, nothing of others is changed",
	3:  "each Egress IP has the right holder, and connections to the outside arrive",
	4:  "a packet that leaves carries a source address that it may have",
	5:  "a Service answers with an eligible endpoint, or refuses as it should",
	6:  "after everything is deleted, nothing is left",
	7:  "Pods and nodes reach every Pod",
	8:  "nothing passes that policies forbid, and they drop nothing that they allow",
	9:  "a node that says that it is ready forwards as it should",
	10: "CNI STATUS and CHECK fail when the manual says so, and only then",
	11: "the stated reason of a drop is the true one",
	12: "no namespace changes a connection between two others",
	13: "the records of a connection say what it experienced",
}

// End implements runner.Observer. It prints the notes, a summary line and, after a failure, the command that
// replays the run. If OneOfMany is set and Verbose is not, it prints nothing for a run without failures or notes.
func (t *Text) End(e runner.End) {
	if t.OneOfMany && !t.Verbose && e.Outcome != runner.Fail && len(e.Notes) == 0 {
		return
	}
	for _, n := range e.Notes {
		fmt.Fprintf(t.W, "%s:%d %s %s\n  %s\n", e.File, n.Line, t.paint(yellow, "note"), n.Step, Sentence(n.Text))
	}
	if !e.Ended { // the steps were not judged, so there are no notes about these faults
		for _, f := range e.FaultsUnused {
			fmt.Fprintf(t.W, "%s: %s: not every effect that this fault was for came: %s\n", e.File,
				t.paint(yellow, "note"), f)
		}
	}
	fmt.Fprintf(t.W, "%s %s seed=%d steps=%d", t.result(e.Outcome), e.Backend, e.Seed, e.Steps)
	if e.Skipped > 0 {
		fmt.Fprintf(t.W, " skipped=%d", e.Skipped)
	}
	if len(e.Notes) > 0 {
		fmt.Fprintf(t.W, " notes=%d", len(e.Notes))
	}
	fmt.Fprintf(t.W, " virtual=%s wall=%s", Short(e.Time), Short(e.Wall))
	if len(e.LogHash) > hashPrefixLen {
		fmt.Fprintf(t.W, " hash=%s", e.LogHash[:hashPrefixLen])
	}
	fmt.Fprintf(t.W, "  %s\n", e.File)
	if e.Why != "" {
		fmt.Fprintf(t.W, "  %s\n", e.Why)
	}
	if e.Outcome == runner.Fail {
		fmt.Fprintf(t.W, "replay: %s\n", e.Replay)
	}
}

// hashPrefixLen is how many characters of the event log's hash are printed.
const hashPrefixLen = 12

func (t *Text) result(o runner.Outcome) string {
	s := strings.ToUpper(string(o))
	return t.paint(outcomeStyles[o].color, s)
}

// Short formats a duration for display. It rounds to 100 ms if the duration is at least a second, to 1 ms if it is at
// least a millisecond, and otherwise to 1 µs.
func Short(d time.Duration) string {
	switch {
	case d >= time.Second:
		return d.Round(100 * time.Millisecond).String()
	case d >= time.Millisecond:
		return d.Round(time.Millisecond).String()
	}
	return d.Round(time.Microsecond).String()
}

func (t *Text) mark(s string) string { return t.paint(red, s) }

// Mark returns a function for Path.Mark. The function colours its argument red if color is set, and otherwise returns
// it unchanged.
func Mark(color bool) func(string) string { return (&Text{Color: color}).mark }
