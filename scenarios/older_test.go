package scenarios_test

import (
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"towtank/internal/lib/slow"
	"towtank/scenarios/lang"
	"towtank/scenarios/spec"
)

// isSampled selects one file in sixteen. It looks only at the name, so a new file does not change the others' choice.
func isSampled(name string) bool { return crc32.ChecksumIEEE([]byte(name))%16 == 0 }

// TestFilesWithOlderDefaults runs a sample of the scenario files as they are written, or all of them with -all-options.
// Most files then have the default settings of the first releases.
func TestFilesWithOlderDefaults(t *testing.T) {
	slow.Test(t)
	for _, name := range scenarioFiles(t) {
		if !*allOptions && (!isSampled(name) || slices.Contains(slowFiles, name)) {
			continue
		}
		t.Run(strings.TrimSuffix(name, ".scenario"), func(t *testing.T) {
			t.Parallel()
			runVariant(t, spec.File(t, name))
		})
	}
}

func TestWithOptionReplacesOnlyItsKey(t *testing.T) {
	const text = "option defaults=0.5 failback=true\nnodes n1\n"
	f := mustParse(t, text)
	o := f.WithOption(lang.Setting{Key: "defaults", Value: "0.6"}).Options("sim")
	if o.Defaults != "0.6" || o.AgentGrace == 0 || o.NoFailback {
		t.Errorf("found the options %+v, want those of 0.6 with failback", o)
	}
	if after := string(f.Format()); after != text {
		t.Errorf("the original has changed to:\n%s", after)
	}
}
