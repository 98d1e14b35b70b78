//go:build linux

package main

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/onsi/ginkgo/v2/reporters"

	"towtank/e2e/machine/pressure"
)

// tally has the number of results for each verdict, and their total CPU time.
type tally struct {
	verdicts map[verdict]int
	cpu      time.Duration
	// excused is the number of passed tests whose first run failed during a stall.
	excused int
}

func tallyOf(results []result) tally {
	t := tally{verdicts: map[verdict]int{}}
	for _, r := range results {
		t.verdicts[r.verdict]++
		t.cpu += r.cpu
		if r.firstRun != nil {
			t.excused++
		}
	}
	return t
}

// byPart groups results by test.part, and sorts each group by name.
func byPart(results []result) map[string][]result {
	parts := map[string][]result{}
	for _, r := range results {
		parts[r.part] = append(parts[r.part], r)
	}
	for _, list := range parts {
		slices.SortFunc(list, func(a, b result) int { return cmp.Compare(a.title(), b.title()) })
	}
	return parts
}

// summarize prints the notes, the failures and a table of results, and reports whether the run succeeded. Success means
// that no test failed, that at least one test passed, and that no group of tests, such as "scenarios", was skipped
// entirely.
func summarize(w io.Writer, results []result, took time.Duration, stalls []pressure.Stall) bool {
	printNotes(w, results)
	for _, r := range results {
		if r.firstRun != nil {
			fmt.Fprintf(w, "\nREPEATED %s: %s when run alone. Its first run failed:\n", r.title(), r.verdict)
			printReason(w, *r.firstRun)
			printIndented(w, followUp(r))
		}
		if r.verdict == failed {
			fmt.Fprintf(w, "\nFAIL %s\n", r.title())
			printReason(w, r)
			printIndented(w, followUp(r))
		}
	}
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	row := func(name string, t tally) {
		v := t.verdicts
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%s\n", name, v[passed], v[failed], v[skipped], t.cpu.Round(time.Second))
	}
	fmt.Fprint(table, "\nPART\tPASSED\tFAILED\tSKIPPED\tCPU\n")
	var skippedParts []string
	parts := byPart(results)
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		t := tallyOf(parts[name])
		row(name, t)
		if t.verdicts[skipped] == len(parts[name]) {
			skippedParts = append(skippedParts, name)
		}
	}
	all := tallyOf(results)
	row("all", all)
	table.Flush()
	printSkipped(w, results)
	for _, name := range skippedParts {
		fmt.Fprintf(w, "FAIL all %s were skipped\n", name)
	}
	var stalled time.Duration
	for _, s := range stalls {
		stalled += s.To.Sub(s.From)
	}
	took = took.Round(time.Second)
	fmt.Fprintf(w, "The tests took %s, and the machine stalled for %.1fs.\n", took, stalled.Seconds())
	excused := ""
	if all.excused > 0 {
		excused = fmt.Sprintf(" (%d only when repeated: see REPEATED above)", all.excused)
	}
	fmt.Fprintf(w, "e2e: %d passed%s, %d failed, %d skipped\n", all.verdicts[passed], excused, all.verdicts[failed],
		all.verdicts[skipped])
	return all.verdicts[failed] == 0 && all.verdicts[passed] > 0 && len(skippedParts) == 0
}

// printNotes lists the passed scenarios with lines that proved nothing. The repository's files get no note in the
// simulator, so a note here shows that real nodes have tested less, for example because a fault never occurred.
func printNotes(w io.Writer, results []result) {
	for _, r := range results {
		if r.notes != "" {
			fmt.Fprintf(w, "\nNOTE %s passed, but some lines proved nothing:\n", r.title())
			printIndented(w, r.notes)
		}
	}
}

// lineNumberPrefix matches the line number in a skip reason. It is removed so that equal reasons from different files
// are counted together.
var lineNumberPrefix = regexp.MustCompile(`^line \d+: `)

func printSkipped(w io.Writer, results []result) {
	counts := map[string]int{}
	for _, r := range results {
		if r.verdict == skipped {
			counts[lineNumberPrefix.ReplaceAllString(r.reason, "")]++
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(w, "  %d skipped: %s\n", counts[reason], reason)
	}
}

// followUp returns the lines that help to investigate the failure of r, or its excused first run: the result of the
// repeats, the location of the logs, and the command that repeats the test.
func followUp(r result) string {
	var text strings.Builder
	logs := r.logs
	if r.firstRun != nil {
		logs = r.firstRun.logs
	} else {
		fmt.Fprintln(&text, describeRepeats(r))
	}
	if logs != "" {
		fmt.Fprintln(&text, "Logs of the first failure:", logs)
	}
	fmt.Fprintln(&text, "To repeat it:", r.command())
	return text.String()
}

func printIndented(w io.Writer, text string) {
	for line := range strings.Lines(strings.TrimRight(text, "\n") + "\n") {
		fmt.Fprint(w, "    ", line)
	}
}

func printReason(w io.Writer, r result) {
	printIndented(w, r.reason)
	if len(r.stalls) == 0 {
		fmt.Fprintln(w, "    The machine did not stall during this test.")
		return
	}
	longest := slices.MaxFunc(r.stalls, func(a, b pressure.Stall) int {
		return cmp.Compare(a.To.Sub(a.From), b.To.Sub(b.From))
	})
	fmt.Fprintf(w, "    The machine stalled during this test: %s.\n", longest)
}

// writeJUnit writes results to path as JUnit XML. It does nothing if path is empty.
func writeJUnit(path string, results []result) error {
	if path == "" {
		return nil
	}
	var all reporters.JUnitTestSuites
	parts := byPart(results)
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		v := tallyOf(parts[name]).verdicts
		s := reporters.JUnitTestSuite{Name: name, Tests: len(parts[name]), Failures: v[failed], Skipped: v[skipped]}
		for _, r := range parts[name] {
			s.TestCases = append(s.TestCases, junitCase(r))
			s.Time += r.took.Seconds()
		}
		all.TestSuites = append(all.TestSuites, s)
		all.Tests += s.Tests
		all.Failures += s.Failures
		all.Time += s.Time
	}
	data, err := xml.MarshalIndent(all, "", "  ")
	if err == nil {
		err = os.WriteFile(path, fmt.Appendf(nil, "%s%s\n", xml.Header, data), 0o644)
	}
	if err != nil {
		return fmt.Errorf("writing the JUnit file: %w", err)
	}
	return nil
}

func junitCase(r result) reporters.JUnitTestCase {
	c := reporters.JUnitTestCase{Name: r.title(), Classname: r.part, Time: r.took.Seconds(), SystemOut: r.notes}
	switch r.verdict {
	case failed:
		first, _, _ := strings.Cut(r.reason, "\n")
		description := strings.TrimRight(r.reason, "\n") + "\n" + followUp(r)
		c.Failure = &reporters.JUnitFailure{Message: first, Description: description}
	case skipped:
		c.Skipped = &reporters.JUnitSkipped{Message: r.reason}
	}
	if r.firstRun != nil {
		var text strings.Builder
		printReason(&text, *r.firstRun)
		c.SystemOut += "The test was repeated alone. Its first run failed:\n" + text.String() + followUp(r)
	}
	return c
}
