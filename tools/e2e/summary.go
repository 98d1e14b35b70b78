//go:build linux

package main

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"text/tabwriter"
	"time"

	"github.com/onsi/ginkgo/v2/reporters"
)

// result is the outcome of a part.
type result struct {
	name            string
	suites          []suite
	passed, skipped int
	failed          []string
	took            time.Duration
}

// resultOf counts the cases. A program that failed without a failed case, or that ran nothing, gets a failed case, so
// that neither the summary nor the JUnit file can pass.
func resultOf(name string, suites []suite, err error, took time.Duration) result {
	r := result{name: name, took: took}
	for _, s := range suites {
		r.add(s)
	}
	if err == nil && r.passed == 0 {
		err = errors.New("nothing ran")
	}
	if err != nil && len(r.failed) == 0 {
		broken := testCase{Name: fmt.Sprintf("%s: %v", name, err), Error: &reporters.JUnitError{Message: err.Error()}}
		r.add(suite{Name: name, TestCases: []testCase{broken}})
	}
	return r
}

func (r *result) add(s suite) {
	s.Tests, s.Failures, s.Errors, s.Skipped = len(s.TestCases), 0, 0, 0
	for _, c := range s.TestCases {
		switch {
		case c.Failure != nil:
			s.Failures++
			r.failed = append(r.failed, c.Name)
		case c.Error != nil:
			s.Errors++
			r.failed = append(r.failed, c.Name)
		case c.Skipped != nil:
			s.Skipped++
			r.skipped++
		default:
			r.passed++
		}
	}
	r.suites = append(r.suites, s)
}

// summarize prints the results, and reports whether all passed.
func summarize(w io.Writer, results []result) bool {
	total := result{name: "all"}
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	row := func(r result) {
		took := r.took.Round(time.Second)
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%s\n", r.name, r.passed, len(r.failed), r.skipped, took)
	}
	fmt.Fprint(table, "\nPART\tPASSED\tFAILED\tSKIPPED\tTIME\n")
	for _, r := range results {
		row(r)
		total.passed += r.passed
		total.skipped += r.skipped
		total.took += r.took
		total.failed = append(total.failed, r.failed...)
	}
	row(total)
	table.Flush()
	for _, name := range total.failed {
		fmt.Fprintln(w, "FAIL", name)
	}
	fmt.Fprintf(w, "e2e: %d passed, %d failed, %d skipped\n", total.passed, len(total.failed), total.skipped)
	return len(total.failed) == 0
}

// writeJUnit does nothing if path is empty.
func writeJUnit(path string, results []result) error {
	if path == "" {
		return nil
	}
	var all reporters.JUnitTestSuites
	for _, r := range results {
		all.Time += r.took.Seconds()
		for _, s := range r.suites {
			all.TestSuites = append(all.TestSuites, s)
			all.Tests += s.Tests
			all.Failures += s.Failures
			all.Errors += s.Errors
		}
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
