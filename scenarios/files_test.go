package scenarios_test

import (
	"bytes"
	"flag"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"towtank/lib/slow"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/spec"
	"towtank/sim"
)

var seeds = flag.Uint64("seeds", 1, "how many seeds each scenario file, and the kill sweep, is run with")

// slowFiles take seconds each, because they have hundreds of objects or repeat their steps many times.
var slowFiles = []string{
	"egress/EG-02-more-than-255-on-a-node.scenario", "egress/bug-015-three-hundred.scenario",
	"egress/EG-10-failover-while-adding.scenario", "egress/subnets-of-other-nodes.scenario",
	"egress/twenty-addresses-move.scenario", "domains/shared-address.scenario",
	"policies/budget.scenario", "policies/many-rules.scenario",
	"restart/after-antrea-killed.scenario", "restart/killed-at-each-kind-of-effect.scenario",
	"services/S-091-thousand-endpoints.scenario",
}

var firstSeed = runner.Options{Seed: 1}

// TestFiles runs every scenario file below this directory. No file may get a note. Two flags add runs for make
// test-long. -all-options runs each variant of a file on dirty nodes, with both datapaths. -seeds runs each file with
// several seeds, twice with each.
func TestFiles(t *testing.T) {
	files := scenarioFiles(t)
	wanted := &corpus{shapes: map[string]string{}, seen: map[string]bool{}}
	var filesRun atomic.Int64
	passed := t.Run("files", func(t *testing.T) {
		for _, name := range files {
			t.Run(strings.TrimSuffix(name, ".scenario"), func(t *testing.T) {
				t.Parallel()
				f := spec.File(t, name)
				if slices.Contains(slowFiles, name) {
					slow.Test(t)
				}
				for _, note := range run(t, f, firstSeed, wanted).Notes {
					t.Errorf("%s:%d: note: %s: %s", name, note.Line, note.Step, note.Text)
				}
				filesRun.Add(1)
				if *allOptions {
					for _, variant := range variants(f) {
						runVariant(t, variant)
					}
				}
				for seed := uint64(1); seed <= *seeds && *seeds > 1; seed++ {
					if report := spec.Check(f, runner.Options{Seed: seed}, 2); report != "" {
						t.Fatal(report)
					}
				}
			})
		}
	})
	wanted.check(t, passed && *allOptions && filesRun.Load() == int64(len(files)))
}

// judgedElsewhere are the folders whose files fail or get notes on purpose. The tests of package judge run them.
var judgedElsewhere = []string{"judge/testdata/fails", "judge/testdata/passes", "judge/testdata/shrunk"}

// scenarioFiles returns the paths of all scenario files below this directory.
func scenarioFiles(t *testing.T) []string {
	var files []string
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if slices.Contains(judgedElsewhere, filepath.ToSlash(path)) {
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".scenario") {
			files = append(files, filepath.ToSlash(path))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(files) == 0 {
		t.Fatal("there are no scenario files")
	}
	return files
}

// runVariant runs f on dirty nodes, with both datapaths.
func runVariant(t *testing.T, f *lang.File) {
	t.Helper()
	for _, datapath := range []string{lang.Userspace, lang.Kernel} {
		run(t, f, runner.Options{Seed: 1, Dirty: true, Datapath: datapath}, nil)
	}
}

// variants returns f itself, and a copy for each other option with which it must also pass.
func variants(f *lang.File) []*lang.File {
	options := otherOptions(f)
	out := []*lang.File{f}
	for _, s := range options {
		out = append(out, f.WithOption(s))
	}
	return out
}

// run runs f, and fails the test if f fails. If into is not nil, it collects the nodes' desired objects there.
func run(t *testing.T, f *lang.File, opts runner.Options, into *corpus) runner.End {
	t.Helper()
	var b bytes.Buffer
	var obs runner.Observer = &report.Text{W: &b, Max: 5}
	if into != nil {
		c := &collector{Observer: obs, corpus: into}
		opts.Hook = func(w *sim.World) { c.world = w }
		obs = c
	}
	end, err := runner.Run(f, opts, obs)
	if err != nil || end.Outcome == runner.Fail {
		t.Errorf("%s%v", b.String(), err)
	}
	return end
}
