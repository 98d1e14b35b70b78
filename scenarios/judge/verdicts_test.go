package judge_test

import (
	"os"
	"path/filepath"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

func parse(t *testing.T, name string) *lang.File {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	f, err := lang.ParseBeside(name, data, lang.FilesIn(filepath.Dir(name)))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// The scenarios in testdata/fails imitate bugs of the agent, and must violate an invariant. The scenarios in
// testdata/passes are misconfigured by their author, which the invariants must not report.
func TestVerdicts(t *testing.T) {
	names, err := filepath.Glob("testdata/*/*.scenario")
	if err != nil || len(names) == 0 {
		t.Fatal(names, err)
	}
	byHand := func(o runner.Options) runner.Options {
		o.CheckProbes = false
		return o
	}
	for _, name := range names {
		run := fuzz.Do(parse(t, name), fuzz.RunOptions{Seed: 1, With: byHand})
		wantFailure := filepath.Base(filepath.Dir(name)) == "fails"
		if run.Wrong != nil || (run.Tally.Total().Failed > 0) != wantFailure || (len(run.Findings) > 0) != wantFailure {
			t.Errorf("%s: %v %v", name, run.Wrong, run.Findings)
		}
	}
}

// The scenarios in testdata/shrunk meet a rare case only with one seed. They must violate no invariant.
func TestShrunkSeeds(t *testing.T) {
	seeds := map[string]uint64{
		"egress-ip-used-for-a-moment":                  2,
		"flow-to-a-node-port-outlives-its-egress":      3,
		"two-clients-with-one-port-behind-a-node-port": 1,
	}
	for name, seed := range seeds {
		run := fuzz.Do(parse(t, filepath.Join("testdata/shrunk", name+".scenario")), fuzz.RunOptions{Seed: seed})
		if run.Wrong != nil || len(run.Findings) > 0 {
			t.Errorf("%s: %v %v", name, run.Wrong, run.Findings)
		}
	}
}
