package scenarios_test

import (
	"hash/crc32"
	"slices"
	"strings"
	"testing"

	"towtank/internal/agent/defaults"
	"towtank/internal/lib/slow"
	"towtank/scenarios/lang"
	"towtank/scenarios/spec"
)

// isSampled selects one file in sixteen. It looks only at the name, so a new file does not change the others' choice.
func isSampled(name string) bool { return crc32.ChecksumIEEE([]byte(name))%16 == 0 }

// TestFilesWithRecommendedSettings runs a sample of the scenario files with the latest recommended settings, or all of
// them with -all-options. A file's own options take precedence, so a file that depends on an older behaviour names it:
//
//	option failback=true # the address must return to n2
func TestFilesWithRecommendedSettings(t *testing.T) {
	slow.Test(t)
	for _, name := range scenarioFiles(t) {
		if !*allOptions && (!isSampled(name) || slices.Contains(slowFiles, name)) {
			continue
		}
		t.Run(strings.TrimSuffix(name, ".scenario"), func(t *testing.T) {
			t.Parallel()
			runVariant(t, withOption(spec.File(t, name), lang.Setting{Key: "defaults", Value: defaults.Latest}))
			if t.Failed() {
				t.Logf("This run had defaults=%s. If the file depends on an older behaviour, "+
					"add an option line with that setting and the reason.", defaults.Latest)
			}
		})
	}
}

func TestWithOptionReplacesOnlyItsKey(t *testing.T) {
	const text = "option defaults=0.5 failback=true\nnodes n1\n"
	f := mustParse(t, text)
	o := withOption(f, lang.Setting{Key: "defaults", Value: "0.6"}).Options("sim")
	if o.Defaults != "0.6" || o.AgentGrace == 0 || o.NoFailback {
		t.Errorf("found the options %+v, want those of 0.6 with failback", o)
	}
	if after := string(f.Format()); after != text {
		t.Errorf("the original has changed to:\n%s", after)
	}
}
