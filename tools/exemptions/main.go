// Command exemptions fails if generated scenarios have needed an exemption of the invariants far more often than usual.
// Such a rise means that the exemption hides a bug.
//
//	go run ./tools/exemptions [-update] BASELINE RESULTS
//
// RESULTS is the output of towtank fuzz --json. With -update, the command rewrites BASELINE from these results.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
)

// usage counts the failures that each exemption has accepted in a number of seeds.
type usage struct {
	Seeds int            `json:"seeds"`
	Total map[string]int `json:"total"`
	// Peak is the highest count in a single seed.
	Peak map[string]int `json:"peak"`
}

// A change to the generator turns each seed into another scenario, and a few seeds have most of an exemption's count.
// So the limit does not depend on which seeds ran. It is a multiple of the mean, with room for some seeds like the
// baseline's worst, and for an exemption that the baseline's seeds happened not to need.
const (
	meanFactor = 3
	peakSeeds  = 2
	allowance  = 300
)

// limit returns how often the given number of seeds may need the named exemption, if u is the baseline.
func (u usage) limit(name string, seeds int) int {
	// A run that is longer than the baseline meets more rare seeds.
	scale := (seeds + u.Seeds - 1) / u.Seeds
	return meanFactor*u.Total[name]*seeds/u.Seeds + peakSeeds*u.Peak[name] + allowance*scale
}

func main() {
	update := flag.Bool("update", false, "rewrite the baseline from the results")
	flag.Parse()
	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: exemptions [-update] BASELINE RESULTS")
		os.Exit(2)
	}
	if err := run(flag.Arg(0), flag.Arg(1), *update); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(baselineFile, resultsFile string, update bool) error {
	found, worstSeeds, err := readResults(resultsFile)
	if err != nil {
		return err
	}
	if update {
		data, err := json.MarshalIndent(found, "", "  ")
		if err != nil {
			return err
		}
		return os.WriteFile(baselineFile, append(data, '\n'), 0o644)
	}
	baseline, err := readBaseline(baselineFile)
	if err != nil {
		return err
	}
	var rises []error
	for _, name := range slices.Sorted(maps.Keys(found.Total)) {
		if limit := baseline.limit(name, found.Seeds); found.Total[name] > limit {
			rises = append(rises, fmt.Errorf("the exemption %s has accepted %d failures in %d seeds, allowed: %d\n"+
				"  show them: towtank replay --seed %d --without %[1]s\n  if they are all correct: make fuzz UPDATE=1",
				name, found.Total[name], found.Seeds, limit, worstSeeds[name]))
		}
	}
	return errors.Join(rises...)
}

func readBaseline(file string) (u usage, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return u, err
	}
	if err := json.Unmarshal(data, &u); err != nil {
		return u, fmt.Errorf("%s: %w", file, err)
	}
	if u.Seeds < 1 {
		return u, fmt.Errorf("%s: seeds: found %d, allowed: 1 and more", file, u.Seeds)
	}
	return u, nil
}

// seedResult has the needed fields of a line that towtank fuzz --json writes.
type seedResult struct {
	Seed  uint64
	Tally map[string]struct{ Exempt map[string]int }
}

// readResults adds up the output of towtank fuzz --json. It also returns the seed that needed each exemption most.
func readResults(file string) (u usage, worstSeeds map[string]uint64, err error) {
	in, err := os.Open(file)
	if err != nil {
		return u, nil, err
	}
	defer in.Close()
	u = usage{Total: map[string]int{}, Peak: map[string]int{}}
	worstSeeds = map[string]uint64{}
	for lines := json.NewDecoder(in); ; u.Seeds++ {
		var result seedResult
		switch err := lines.Decode(&result); {
		case errors.Is(err, io.EOF) && u.Seeds > 0:
			return u, worstSeeds, nil
		case err != nil:
			return u, nil, fmt.Errorf("%s:%d: want the result of a seed: %w", file, u.Seeds+1, err)
		case len(result.Tally) == 0:
			return u, nil, fmt.Errorf("%s:%d: tally: found none, allowed: what towtank fuzz writes", file, u.Seeds+1)
		}
		counts := map[string]int{}
		for _, rule := range result.Tally {
			for name, n := range rule.Exempt {
				counts[name] += n
			}
		}
		for name, n := range counts {
			u.Total[name] += n
			if n > u.Peak[name] {
				u.Peak[name], worstSeeds[name] = n, result.Seed
			}
		}
	}
}
