package scenarios_test

import (
	"os"
	"path/filepath"
	"testing"

	"towtank/lib/slow"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// An agent that is killed before or after a write, and restarted, must reach the same state. With -seeds the test tries
// every write, and otherwise every fifth.
func TestKillSweep(t *testing.T) {
	slow.Test(t)
	name := filepath.Join("restart", "kill-sweep.scenario")
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	f, err := lang.Parse(name, data)
	if err != nil {
		t.Fatal(err)
	}
	for seed := uint64(1); seed <= *seeds; seed++ {
		sweepAll(t, f, seed)
	}
}

func sweepAll(t *testing.T, f *lang.File, seed uint64) {
	t.Helper()
	bad := 0
	every := 5
	minRuns := 20
	if *seeds > 1 {
		every = 1
		minRuns = 100
	}
	runs, err := runner.KillSweep(f, seed, every, func(s runner.Sweep) {
		if len(s.Problems) == 0 {
			return
		}
		bad++
		if bad > 8 {
			t.Fail()
			return
		}
		t.Errorf("%s: effect %d, %s:", s.Node, s.Position, s.Mode)
		for i, p := range s.Problems {
			if i == 8 {
				t.Logf("  … %d more", len(s.Problems)-i)
				break
			}
			t.Logf("  %s", p)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if runs < minRuns {
		t.Errorf("only %d runs: the sweep covers too little", runs)
	}
	t.Logf("seed %d: %d runs, %d with problems", seed, runs, bad)
}
