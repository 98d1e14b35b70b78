package spec

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec/backend"
	"towtank/sim"
)

// maxReported is how many failures of a run are shown in full.
const maxReported = 5

// Text returns the scenario in the syntax of a scenario file.
func (s *Scenario) Text() []byte { return s.file.Format() }

// Run runs the scenario twice with every seed, and requires both runs to have the same event log. The test fails with a
// report if an expectation or an invariant fails. On a backend set with On, the scenario runs only once.
func (s *Scenario) Run() {
	s.t.Helper()
	s.ran = true
	if len(s.buildErrors) > 0 {
		s.t.Fatalf("the scenario is not right:\n%s", strings.Join(s.buildErrors, "\n"))
		return
	}
	text := s.Text()
	f, err := lang.Parse(s.file.Name, text)
	if err != nil {
		s.t.Fatalf("the scenario is not right:\n%v\n%s", err, withLineNumbers(text))
		return
	}
	s.run(f, text)
}

func (s *Scenario) run(f *lang.File, text []byte) {
	s.t.Helper()
	if err := backend.Check(); err != nil {
		s.t.Fatalf("%v", err)
		return
	}
	if Elsewhere() {
		s.runElsewhere(f, text)
		return
	}
	for _, seed := range s.seeds {
		if failed := Check(f, runner.Options{Seed: seed}, 2); failed != "" {
			s.t.Fatalf("%s\nThe scenario, to keep as %s:\n\n%s", failed, f.Name, text)
			return
		}
	}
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

// withLineNumbers prefixes each line of text with its number.
func withLineNumbers(text []byte) string {
	var b strings.Builder
	n := 0
	for line := range strings.SplitSeq(strings.TrimSuffix(string(text), "\n"), "\n") {
		n++
		fmt.Fprintf(&b, "%4d  %s\n", n, line)
	}
	return b.String()
}

// Inspect runs the scenario once, without the cleanup and checks at the end of a file. It then calls the given function
// with the resulting simulated world. On real nodes there is no such world, and the test is skipped.
func (s *Scenario) Inspect(seed uint64, inspect func(w *sim.World)) {
	s.t.Helper()
	s.ran = true
	if err := backend.Check(); err != nil {
		s.t.Fatalf("%v", err)
		return
	}
	var run Runner = runner.Run
	if Elsewhere() {
		run = backend.Run
		if !backendIsSimulated {
			s.skip("it looks into a simulated world")
			return
		}
	}
	if len(s.buildErrors) > 0 {
		s.t.Fatalf("the scenario is not right:\n%s", strings.Join(s.buildErrors, "\n"))
		return
	}
	f, err := lang.Parse(s.file.Name, s.Text())
	if err != nil {
		s.t.Fatalf("the scenario is not right:\n%v\n%s", err, withLineNumbers(s.Text()))
		return
	}
	var b bytes.Buffer
	opts := runner.Options{Seed: seed, NoEnd: true, Live: func(l *runner.Live) { inspect(l.World()) }}
	end, err := run(f, opts, &report.Text{W: &b, Max: maxReported})
	if err != nil || end.Outcome == runner.Fail {
		s.t.Fatalf("%s%v\nThe scenario:\n\n%s", b.String(), err, s.Text())
	}
}
