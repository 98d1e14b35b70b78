//go:build linux

package netns

import (
	"os"
	"testing"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// Each exemption for netns must be necessary: its scenario fails without it. scenarios/judge has
// the same test for the simulator's exemptions.
func TestEachExemptionIsNeeded(t *testing.T) {
	requireNodes(t)
	for _, e := range invariant.Exemptions() {
		if e.Backend != "netns" {
			continue
		}
		name := "../../scenarios/" + e.Scenario + ".scenario"
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		f, err := lang.Parse(name, data)
		if err != nil {
			t.Fatal(err)
		}
		run := fuzz.Do(f, fuzz.RunOptions{Seed: 1, Without: e.Name, On: Run,
			With: func(o runner.Options) runner.Options {
				o.Backend = "netns"
				return o
			}})
		if c := run.Tally[e.Rules()[0].Name]; c == nil || c.Failed == 0 {
			t.Errorf("%s passes without %s: %v %v", name, e.Name, run.Wrong, run.Findings)
		}
	}
}
