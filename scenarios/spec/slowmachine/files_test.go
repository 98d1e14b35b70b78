//go:build linux

package slowmachine_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/e2e/netns"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/scenarios/spec/slowmachine"
)

const scenarioDir = "../.."

// scenarioFiles returns the paths of all scenario files, relative to scenarioDir.
func scenarioFiles(t *testing.T) (names []string) {
	err := fs.WalkDir(os.DirFS(scenarioDir), ".", func(name string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(name, ".scenario") {
			names = append(names, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// TestFilesOnSlowMachine finds the files that depend on the speed of real nodes. docs/development/testing.md says what
// to do about a failure.
func TestFilesOnSlowMachine(t *testing.T) {
	for _, name := range scenarioFiles(t) {
		t.Run(strings.TrimSuffix(name, ".scenario"), func(t *testing.T) {
			t.Parallel()
			f := spec.File(t, filepath.Join(scenarioDir, name))
			opts := runner.Options{Seed: 1, Backend: realBackendOf(t, f)}
			for _, s := range failuresOfSpeed(f, opts) {
				var text strings.Builder
				(&report.Text{W: &text}).Step(s)
				t.Errorf("this step fails only on a slow machine:\n%s", &text)
			}
		})
	}
}

// failuresOfSpeed returns the steps of f that fail on the slow machine, but not on a fast one. A step fails on both if
// it needs a command that only real nodes have, such as nft.
func failuresOfSpeed(f *lang.File, opts runner.Options) []runner.Step {
	opts.SurviveInvalidSteps = true
	opts.NoInvariants = true
	var slow, fast failedSteps
	_, _ = slowmachine.Run(f, opts, &slow) // the Observer receives the step of an error
	if len(slow) > 0 {
		_, _ = runner.Run(f, opts, &fast)
	}
	return slices.DeleteFunc(slow, func(s runner.Step) bool {
		return slices.ContainsFunc(fast, func(other runner.Step) bool { return other.Index == s.Index })
	})
}

// failedSteps is an Observer that collects the failed steps.
type failedSteps []runner.Step

func (f *failedSteps) Step(s runner.Step) {
	if s.Outcome == runner.Fail {
		*f = append(*f, s)
	}
}

func (f *failedSteps) Stopped(s runner.Step)    { f.Step(s) }
func (*failedSteps) Invariant(runner.Invariant) {}
func (*failedSteps) End(runner.End)             {}

// realBackendOf returns the backend on which make e2e LONG=1 runs f. It skips the test if there is none.
func realBackendOf(t *testing.T, f *lang.File) string {
	for _, backend := range []string{"netns", "kernel"} {
		why, err := netns.Settings{MaxAdvance: time.Hour}.UnableOn(backend, f)
		if err != nil {
			t.Fatal(err)
		}
		if why == "" && f.RunsOn(backend) {
			return backend
		}
	}
	t.Skip("real nodes do not run this file")
	return ""
}
