package spec

import (
	"path/filepath"
	"testing"
)

// RunFile runs each scenario file that a pattern of filepath.Glob matches, as a subtest and as Scenario.Run would. The
// test fails if there is none.
func RunFile(t *testing.T, pattern string) {
	t.Helper()
	names, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatalf("%s: %v", pattern, err)
	}
	if len(names) == 0 {
		t.Fatalf("%s: no file matches", pattern)
	}
	for _, name := range names {
		t.Run(filepath.Base(name), func(t *testing.T) {
			f := File(t, name)
			(&Scenario{t: t, seeds: DefaultSeeds}).run(f, f.Format())
		})
	}
}
