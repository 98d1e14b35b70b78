package suite

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/onsi/ginkgo/v2"

	"towtank/lib/escape"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/scenarios/spec/backend"
	"towtank/tank/internal/agentlog"
)

// maxFailures is the maximum number of failures that are shown in full for one scenario file.
const maxFailures = 5

// Scenarios adds a spec for each scenario file that matches the filepath.Glob pattern, or a failing spec if no file
// matches. The specs run on the same backend as specs that call [Start], but with the file's own options. decorators
// are Ginkgo decorators, such as labels.
//
// A file from towtank shrink runs as with towtank replay: it uses its own seed, and the reference model checks its
// probes. Other files run with Ginkgo's seed.
func Scenarios(pattern string, decorators ...any) bool {
	add := func(name string, body func()) {
		ginkgo.It("Scenario "+name, append([]any{ginkgo.Offset(2), body}, decorators...)...)
	}
	names, err := filepath.Glob(pattern)
	switch {
	case err != nil:
		add(pattern, func() { ginkgo.Fail(fmt.Sprintf("%s: %v", pattern, err)) })
	case len(names) == 0:
		add(pattern, func() { ginkgo.Fail(pattern + ": no file matches") })
	}
	for _, name := range names {
		add(name, func() { runFile(ginkgo.GinkgoT(), name, uint64(ginkgo.GinkgoRandomSeed())) })
	}
	return true
}

// fileT is the subset of testing.T that runFile uses.
type fileT interface {
	spec.T
	Skipf(format string, args ...any)
}

func runFile(t fileT, name string, seed uint64) {
	f := spec.File(t, name)
	fileSeed, generated, err := f.Seed()
	if err == nil {
		err = backend.Check()
	}
	if err != nil {
		t.Fatalf("%v", err)
	}
	if generated {
		seed = fileSeed
	}
	run := backend.Run
	if run == nil {
		run = runner.Run
	}
	var log agentlog.Log
	var text strings.Builder
	options := runner.Options{Seed: seed, CheckProbes: generated, AgentLog: log.Add}
	end, err := run(f, options, &report.Text{W: &text, Max: maxFailures})
	switch {
	case err != nil:
		t.Fatalf("%s%v", &text, err)
	case end.Outcome == runner.Skip:
		t.Skipf("%s", end.Why)
	case end.Outcome == runner.Fail:
		t.Fatalf("%sin a browser: towtank view --seed %d %s\n\n%s", &text, seed, escape.Word(name), log.Errors())
	case len(end.Notes) > 0:
		ginkgo.GinkgoWriter.Print(&text)
	}
}
