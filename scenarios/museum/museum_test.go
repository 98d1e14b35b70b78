package main

import (
	"os"
	"slices"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/museum/mutant"
)

// Every mutant applies to the current code, and there are enough mutants to cover all areas.
func TestMutantsApply(t *testing.T) {
	all, err := mutant.Load("mutants")
	if err != nil {
		t.Fatal(err)
	}
	areas := map[string]int{}
	for _, m := range all {
		areas[m.Area]++
		if _, err := mutant.Plant("../..", []*mutant.Mutant{m}); err != nil {
			t.Error(err)
		}
		if !slices.Contains(fuzz.Profiles(), m.Profile) || (m.BySeeds && m.Profile != "all") {
			t.Errorf("%s: found the profile %q, allowed: %v, and only all if seeds are required", m.Path, m.Profile,
				fuzz.Profiles())
		}
		if m.BySeeds != (m.Found != "") {
			t.Errorf("%s: the lines found: and seeds: required belong together", m.Path)
		}
	}
	if len(all) < 30 {
		t.Errorf("%d mutants, want 30 and more", len(all))
	}
	for area := range scenarioDirByArea {
		if areas[area] == 0 {
			t.Errorf("no mutant of area %s", area)
		}
	}
	if _, err := readHints("../.."); err != nil {
		t.Error(err)
	}
}

func TestEachSuiteHasThreeBugs(t *testing.T) {
	all, err := mutant.Load("mutants")
	if err != nil {
		t.Fatal(err)
	}
	bugs := map[string]int{}
	for _, c := range suiteCases {
		if slices.ContainsFunc(all, func(m *mutant.Mutant) bool { return m.Bug == c.bug }) {
			bugs[c.suite]++
		}
	}
	for _, suite := range []string{"podchurn", "egress", "services"} {
		if bugs[suite] < 3 {
			t.Errorf("suite %s must catch %d mutants that exist, want at least 3", suite, bugs[suite])
		}
	}
}

// If a mutant must be caught by a seed, a hang or a panic does not count as catching it.
func TestCatches(t *testing.T) {
	required := &mutant.Mutant{BySeeds: true, Found: "invariant 8"}
	seed := trial{Seed: 1}
	for f, want := range map[workerResult]bool{
		{finding: "invariant 8 on n1"}:                            true,
		{finding: "panic: nil map"}:                               false,
		{finding: "the worker ended: invariant 8", aborted: true}: false,
		{}: false,
	} {
		if got := f.catches(required, seed); got != want {
			t.Errorf("%+v: got %t", f, got)
		}
	}
}

// A run fails if a mutant survives without a reason, or if only a scenario catches one that seeds have to catch.
func TestSummary(t *testing.T) {
	for _, c := range []struct {
		row  result
		want bool
	}{
		{result{m: &mutant.Mutant{}}, false},
		{result{m: &mutant.Mutant{Survives: "no packet meets it"}}, true},
		{result{m: &mutant.Mutant{}, hint: hint{scenario: "a"}}, true},
		{result{m: &mutant.Mutant{}, hint: hint{scenario: "a"}, shrinkErr: os.ErrInvalid}, false},
		{result{m: &mutant.Mutant{BySeeds: true}, hint: hint{scenario: "a"}}, false},
		{result{m: &mutant.Mutant{BySeeds: true}, hint: hint{seed: 7}}, true},
	} {
		if got := new(options).printSummary([]*result{&c.row}); got != c.want {
			t.Errorf("%+v %+v: got %t", c.row.m, c.row.hint, got)
		}
	}
}
