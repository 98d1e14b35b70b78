package spec

import (
	"path/filepath"
	"testing"
)

// RunFile runs each scenario file that matches the filepath.Glob pattern as a subtest, in the same way as Scenario.Run.
// The test fails if no file matches.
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
