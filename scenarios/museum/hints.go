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

// hintsFile lists what caught each mutant last time. It only decides the order of the trials.
const hintsFile = "scenarios/museum/caught.txt"

const hintsHeader = "# The seed and the scenario that the museum tries first for each bug. make museum MUSEUM=-update " +
	"writes them.\n"

// hint is a seed and a scenario that catch a mutant; 0 and "" for none.
type hint struct {
	seed     uint64
	scenario string
}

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

// updatedWith returns the hints with what a run has found.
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
