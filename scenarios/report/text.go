// Package report writes the results of scenarios: as text for people, and as JSON for programs.
package report

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"towtank/scenarios"
)

// Text writes results as people read them: FILE:LINE, ok, FAIL, info or skip, and the step; under a
// failure what was wanted, what was seen, and where the packet went.
type Text struct {
	W io.Writer
	// Verbose shows the steps that held, too.
	Verbose bool
	// Color marks results with ANSI colours.
	Color bool
	// OneOfMany is set if several files run: only what fails is told.
	OneOfMany bool
	// Max is how many failures are shown in full; 0: all.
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

// outcomeStyles are the results as they stand in a line.
var outcomeStyles = map[scenarios.Outcome]struct{ text, color string }{
	scenarios.Pass: {"ok", green}, scenarios.Fail: {"FAIL", red}, scenarios.Info: {"info", cyan},
	scenarios.Skip: {"skip", yellow},
}

func (t *Text) Step(s scenarios.Step) {
	t.file = s.File
	hasExpectation := !lacksExpectation(s)
	if !hasExpectation {
		// What became of a packet of which nothing was expected is what people want to read.
		s.Outcome = scenarios.Info
	}
	informative := s.Outcome == scenarios.Info || s.Why != ""
	if s.Outcome != scenarios.Fail && !t.Verbose && (!informative || t.OneOfMany) {
		return
	}
	if s.Outcome == scenarios.Fail && t.countFailure() {
		return
	}
	word := outcomeStyles[s.Outcome]
	fmt.Fprintf(t.W, "%s:%d %s %s%s\n", s.File, s.Line, t.paint(word.color, word.text), s.Text,
		t.paint(faint, loopComment(s.Iter)))
	if s.Why != "" {
		fmt.Fprintf(t.W, "  %s\n", Sentence(s.Why))
	}
	if s.Outcome == scenarios.Fail || !hasExpectation {
		t.printWantAndGot(s)
	}
	if detail := remainingDetail(s); detail != "" {
		t.printIndented(detail)
	}
	t.printTrace(s)
}

// remainingDetail returns the detail of a step without what the lines want and got have said.
func remainingDetail(s scenarios.Step) string {
	first, rest, _ := strings.Cut(s.Detail, "\n")
	want, _, _ := strings.Cut(s.Want["expect"], " ")
	if s.Outcome == scenarios.Fail && first == fmt.Sprintf("want %s, got %s", want, s.Got.Verdict) {
		return rest
	}
	return s.Detail
}

// loopComment says the values of the loop variables, as a comment behind the step.
func loopComment(iter map[string]string) string {
	if len(iter) == 0 {
		return ""
	}
	var p []string
	for _, k := range slices.Sorted(maps.Keys(iter)) {
		p = append(p, k+"="+iter[k])
	}
	return "  # " + strings.Join(p, " ")
}

func (t *Text) printWantAndGot(s scenarios.Step) {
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

// Sentence returns a reason as a sentence. One that begins with the name of a Pod, a node or a host keeps it.
func Sentence(why string) string {
	first, _, _ := strings.Cut(why, " ")
	if first == "no" || first == "nothing" || first == "the" || first == "a" {
		why = strings.ToUpper(why[:1]) + why[1:]
	}
	return why + "."
}

// lacksExpectation reports whether a step sent packets of which nothing was expected.
func lacksExpectation(s scenarios.Step) bool {
	return s.Outcome != scenarios.Fail && s.Outcome != scenarios.Skip && len(s.Want) == 0 && s.Got.Verdict != "" &&
		!isTrace(s)
}

func isTrace(s scenarios.Step) bool { return strings.HasPrefix(s.Text, "trace ") }

func (t *Text) printTrace(s scenarios.Step) {
	Path{Brief: true, Stages: !t.Verbose && !isTrace(s), Drop: isLost(s.Got.Verdict), Mark: t.mark}.Write(t.W,
		s.Trace)
	if isTrace(s) && len(s.Trace) > 0 {
		fmt.Fprintf(t.W, "  %s\n", Verdict(s))
	}
}

// countFailure counts a failure and reports whether it is beyond Max.
func (t *Text) countFailure() bool {
	t.failed++
	if t.Max > 0 && t.failed == t.Max+1 {
		fmt.Fprintln(t.W, "further failures are not shown")
	}
	return t.Max > 0 && t.failed > t.Max
}

func (t *Text) Invariant(i scenarios.Invariant) {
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

// InvariantTitles say in a few words what each invariant demands.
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
	10: "CNI STATUS fails when the manual says so, and only then",
	11: "the stated reason of a drop is the true one",
	12: "no namespace changes a connection between two others",
	13: "the records of a connection say what it experienced",
}

func (t *Text) End(e scenarios.End) {
	if t.OneOfMany && !t.Verbose && e.Outcome != scenarios.Fail && len(e.FaultsUnused) == 0 {
		return
	}
	for _, f := range e.FaultsUnused {
		fmt.Fprintf(t.W, "%s: %s: not every effect that this fault was for came: %s\n", e.File, t.paint(yellow, "note"),
			f)
	}
	fmt.Fprintf(t.W, "%s %s seed=%d steps=%d virtual=%s wall=%s", t.result(e.Outcome), e.Backend, e.Seed, e.Steps,
		Short(e.Time), Short(e.Wall))
	if len(e.LogHash) > hashPrefixLen {
		fmt.Fprintf(t.W, " hash=%s", e.LogHash[:hashPrefixLen])
	}
	fmt.Fprintf(t.W, "  %s\n", e.File)
	if e.Why != "" {
		fmt.Fprintf(t.W, "  %s\n", e.Why)
	}
	if e.Outcome == scenarios.Fail {
		fmt.Fprintf(t.W, "replay: %s\n", e.Replay)
	}
}

// hashPrefixLen is how much of the hash of the event log people see.
const hashPrefixLen = 12

func (t *Text) result(o scenarios.Outcome) string {
	s := strings.ToUpper(string(o))
	return t.paint(outcomeStyles[o].color, s)
}

// Short prints a duration with three significant digits at most.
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

// Mark returns a function that paints what should stand out.
func Mark(color bool) func(string) string { return (&Text{Color: color}).mark }
