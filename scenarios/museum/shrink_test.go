package main

import (
	"path/filepath"
	"testing"
	"time"

	"towtank/lib/slow"
	"towtank/scenarios/museum/mutant"
)

// A shrunk scenario fails with its bug, and passes without it. The bugs are in one package, so that little is compiled.
func TestShrunkScenariosKeepTheirBugs(t *testing.T) {
	slow.Test(t)
	scenarioByBug := map[int]string{
		// The failing probe needs the one that has opened its flow.
		3012: "scenarios/museum/testdata/flow-stays-with-a-terminating-pod.scenario",
		// The failing step expects a Pod that the packet never reaches.
		3011: "scenarios/services/SV-15-stale-udp-conntrack.scenario",
		// An invariant fails.
		3013: "scenarios/services/SV-11-health-check-port.scenario",
	}
	all, err := mutant.Load("mutants")
	if err != nil {
		t.Fatal(err)
	}
	sample, err := selectMutants(all, "3011..3013")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	o := &options{root: "../..", out: dir, shrinkLimit: time.Hour}
	s := &search{options: o, program: filepath.Join(dir, "museum")}
	if err := mutant.Build(s.root, sample, "./scenarios/museum", s.program); err != nil {
		t.Fatal(err)
	}
	for bug, scenario := range scenarioByBug {
		if err := s.shrink(t.Context(), bug, trial{Scenario: scenario, Replay: true}, ""); err != nil {
			t.Errorf("bug %d: %v", bug, err)
		}
	}
	if shrunk, _ := filepath.Glob(filepath.Join(dir, "*.scenario")); len(shrunk) != len(sample) {
		t.Errorf("got the files %v, want one for each of %d bugs", shrunk, len(sample))
	}
}
