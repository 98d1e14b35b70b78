package fuzz_test

import (
	"slices"
	"testing"

	"towtank/internal/agent/defaults"
	"towtank/internal/lib/slow"
	"towtank/scenarios/fuzz"
)

// Most seeds test what a new installation runs, and enough remain for a cluster without defaults. CI runs the first 20
// seeds, and make fuzz the first 100.
func TestMostSeedsHaveTheRecommendedSettings(t *testing.T) {
	slow.Test(t)
	seedsByVersion := map[string]int{}
	for seed := 1; seed <= 100; seed++ {
		f, err := fuzz.Generate(uint64(seed), fuzz.DefaultConfig())
		if err != nil {
			t.Fatal(err)
		}
		version := f.Options("sim").Defaults
		if slices.Equal(defaults.Of(version), defaults.Of(defaults.Latest)) {
			version = defaults.Latest
		}
		seedsByVersion[version]++
		if seed != 20 && seed != 100 {
			continue
		}
		if seedsByVersion[defaults.Latest] < seed/2 || seedsByVersion[""] < seed/4 {
			t.Errorf("seeds 1 to %d by their defaults: found %v, want at least half with %s and a quarter without",
				seed, seedsByVersion, defaults.Latest)
		}
	}
}
