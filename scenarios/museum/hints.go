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

// hintsFile records the seed and the scenario that last caught each mutant. It affects only the order of the trials.
const hintsFile = "scenarios/museum/caught.txt"

const hintsHeader = "# The seed and the scenario that the museum tries first for each bug. " +
	"make museum MUSEUM=-update writes them.\n"

// hint names a seed and a scenario that caught a mutant. A seed of 0, or an empty scenario, means that there is none.
type hint struct {
	seed     uint64
	scenario string
}

// hints maps a mutant's bug number to its hint.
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

// updatedWith returns a copy of h with the seeds and scenarios that caught mutants in rows. Where a row has no seed or
// no scenario, the old one is kept.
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
