package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// hintsFile is the path of the file that records which seed and which scenario last caught each planted bug (mutant).
// The museum tries these first, so the file affects only the order of the tests.
const hintsFile = "scenarios/museum/caught.txt"

const hintsHeader = "# The seed and the scenario that the museum tries first for each bug. " +
	"make museum MUSEUM=-update writes them.\n"

// hint names a fuzzing seed and a scenario file that caught a planted bug. The seed is 0 if no seed caught the bug, and
// the scenario is empty if no scenario did.
type hint struct {
	seed     uint64
	scenario string
}

// hints maps the number of each planted bug to the seed and the scenario that last caught it.
type hints map[int]hint

func readHints(root string) (hints, error) {
	data, err := os.ReadFile(filepath.Join(root, hintsFile))
	if err != nil {
		return nil, err
	}
	out := hints{}
	n := 0
	for line := range strings.Lines(string(data)) {
		n++
		if strings.HasPrefix(line, "#") {
			continue
		}
		var bug int
		var h hint
		if _, err := fmt.Sscan(line, &bug, &h.seed, &h.scenario); err != nil {
			return nil, fmt.Errorf("%s:%d: want BUG SEED SCENARIO: %w", hintsFile, n, err)
		}
		h.scenario = strings.TrimPrefix(h.scenario, "-")
		out[bug] = h
	}
	return out, nil
}

// updatedWith returns a copy of the hints, updated with the seeds and scenarios that caught bugs in the given results.
// If a result has no seed or no scenario, the previous value is kept.
func (h hints) updatedWith(rows []*result) hints {
	out := maps.Clone(h)
	for _, r := range rows {
		was := h[r.m.Bug]
		out[r.m.Bug] = hint{cmp.Or(r.seed, was.seed), cmp.Or(r.scenario, was.scenario)}
	}
	return out
}

func (h hints) write(root string) error {
	text := []byte(hintsHeader)
	for _, bug := range slices.Sorted(maps.Keys(h)) {
		text = fmt.Appendln(text, bug, h[bug].seed, cmp.Or(h[bug].scenario, "-"))
	}
	return os.WriteFile(filepath.Join(root, hintsFile), text, 0o644)
}
