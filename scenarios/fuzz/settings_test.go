package fuzz_test

import (
	"testing"

	"towtank/agent/config/settings"
	"towtank/lib/slow"
	"towtank/scenarios/fuzz"
)

func TestSeedsGenerateEachSimulatedSetting(t *testing.T) {
	slow.Test(t)
	missing := map[string]*settings.Setting{}
	for _, s := range settings.Table {
		if s.Simulation != settings.NotSimulated {
			missing[s.Name] = &s
		}
	}
	const seeds = 300
	for seed := uint64(1); seed <= seeds && len(missing) > 0; seed++ {
		f, err := fuzz.Generate(seed, fuzz.DefaultConfig())
		if err != nil {
			t.Fatal(err)
		}
		options := f.Options("sim")
		generated := &options.Settings
		for name, s := range missing {
			if f.Sets(name) && !settings.SameValue(s.Value(generated), s.TankDefault()) {
				delete(missing, name)
			}
		}
	}
	for name := range missing {
		t.Errorf("none of %d seeds changes the setting %s: add it to tuning.go, or to the steps that it affects",
			seeds, name)
	}
}
