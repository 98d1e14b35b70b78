// Package spec runs scenario files in Go tests; see [RunFile]. To write a scenario in Go, use package [towtank/tank].
package spec

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/backend"
)

// maxReported is how many failures of a run are shown in full.
const maxReported = 5

// seeds are the seeds with which RunFile runs a file in the simulator.
var seeds = []uint64{1, 2, 3}

// RunFile runs each scenario file that matches the filepath.Glob pattern as a subtest. The test fails if no file
// matches.
//
// In the simulator, a file runs twice with each of three seeds, and both runs must log the same events. On another
// backend it runs once, because real nodes do not repeat a run exactly.
func RunFile(t *testing.T, pattern string) {
	t.Helper()
	names, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatalf("%s: %v", pattern, err)
	}
	if len(names) == 0 {
		t.Fatalf("%s: no file matches", pattern)
	}
	for _, name := range names {
		t.Run(filepath.Base(name), func(t *testing.T) { run(t, File(t, name)) })
	}
}

func run(t *testing.T, f *lang.File) {
	t.Helper()
	if err := backend.Check(); err != nil {
		t.Fatal(err)
	}
	if backend.Run != nil {
		runOnBackend(t, f)
		return
	}
	for _, seed := range seeds {
		if failed := Check(f, runner.Options{Seed: seed}, 2); failed != "" {
			t.Fatal(failed)
		}
	}
}

func runOnBackend(t *testing.T, f *lang.File) {
	t.Helper()
	var b bytes.Buffer
	end, err := backend.Run(f, runner.Options{Seed: seeds[0]}, &report.Text{W: &b, Max: maxReported})
	switch {
	case err != nil:
		t.Fatalf("%s%v", &b, err)
	case end.Outcome == runner.Skip:
		t.Skip(end.Why)
	case end.Outcome == runner.Fail:
		t.Fatal(b.String())
	}
}

// T is the part of testing.TB that File uses. *testing.T and GinkgoT() implement it.
type T interface {
	Helper()
	Fatalf(format string, args ...any)
}

// File reads and parses the scenario file with the given name, and fails the test if that is not possible. To also run
// the file, use RunFile.
func File(t T, name string) *lang.File {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatalf("%v", err)
		return nil
	}
	f, err := lang.ParseBeside(filepath.ToSlash(name), data, lang.FilesIn(filepath.Dir(name)))
	if err != nil {
		t.Fatalf("%v", err)
		return nil
	}
	return f
}

// Check runs f the given number of times with the same options. It returns "" if all runs pass and log the same events,
// and otherwise a report of the failure. It always uses the simulator, and prints a note on standard error if
// TOWTANK_BACKEND names another backend.
func Check(f *lang.File, opts runner.Options, times int) string {
	if name := backend.Requested(); name != "" {
		fmt.Fprintf(os.Stderr, "%s is %q, but spec.Check runs %s in the simulator\n", backend.Variable, name, f.Name)
	}
	var first runner.End
	for i := range times {
		end, failed := runOnce(f, opts)
		switch {
		case failed != "" && i > 0:
			return fmt.Sprintf("run %d with the same seed:\n%s", i+1, failed)
		case failed != "":
			return failed
		case i == 0:
			first = end
		case end.LogHash != first.LogHash:
			return fmt.Sprintf("%s seed %d: two runs differ: log hash %s and %s\nreplay: %s", f.Name, opts.Seed,
				first.LogHash, end.LogHash, first.Replay)
		}
	}
	return ""
}

func runOnce(f *lang.File, opts runner.Options) (runner.End, string) {
	var b bytes.Buffer
	end, err := runner.Run(f, opts, &report.Text{W: &b, Max: maxReported})
	switch {
	case err != nil:
		return end, fmt.Sprintf("%s%v", b.String(), err)
	case end.Outcome == runner.Fail:
		return end, b.String()
	}
	return end, ""
}
