package fuzz

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"towtank/scenarios/judge/invariant"
)

// Summary aggregates the results of many seeds.
type Summary struct {
	Seeds, Failed int
	Steps         int
	Virtual, Wall time.Duration     // totals over all seeds
	Findings      map[string]*Sort  // by Finding.Key
	Reached       map[string]uint64 // each coverage item, with the first seed that reached it
	Tally         invariant.Tally   // of all seeds
	counted       map[string]bool   // keyed by seed and flags, so that no seed counts twice
}

// Sort is a group of failures of the same kind, that is, with the same Finding.Key. (The name means "kind"; it is
// unrelated to sorting.) The fields Example, Seed and Args come from the lowest seed in the group.
type Sort struct {
	Example Finding
	Seed    uint64
	Args    string
	Seeds   int // how many seeds have such a finding
}

// NewSummary returns an empty Summary.
func NewSummary() *Summary {
	return &Summary{Findings: map[string]*Sort{}, Reached: map[string]uint64{}, counted: map[string]bool{},
		Tally: invariant.Tally{}}
}

// add counts the result r of one seed, unless the same seed and flags were already counted. coverageItems lists what
// the seed covered. The items that no earlier seed has covered are appended to r.Reached.
func (s *Summary) add(r *Seed, coverageItems []string) {
	key := fmt.Sprint(r.Seed, r.Args)
	if s.counted[key] {
		return
	}
	s.counted[key] = true
	s.Seeds++
	s.Tally.Add(r.Tally)
	s.Steps += r.Steps
	s.Virtual += time.Duration(r.Virtual)
	s.Wall += time.Duration(r.Wall)
	for _, what := range coverageItems {
		if _, known := s.Reached[what]; !known {
			s.Reached[what] = r.Seed
			r.Reached = append(r.Reached, what)
		}
	}
	if !r.Failed() {
		return
	}
	s.Failed++
	all := r.Findings
	if r.Wrong != "" {
		invalid := Finding{What: "wrong scenario", About: normalizeDetail(r.Wrong), Detail: r.Wrong}
		all = append(slices.Clone(all), invalid)
	}
	counted := map[string]bool{}
	for i := range all {
		k := all[i].Key()
		if counted[k] {
			continue
		}
		counted[k] = true
		if s.Findings[k] == nil {
			s.Findings[k] = &Sort{Example: all[i], Seed: r.Seed, Args: r.Args}
		}
		f := s.Findings[k]
		f.Seeds++
		if r.Seed < f.Seed {
			f.Example = all[i]
			f.Seed = r.Seed
			f.Args = r.Args
		}
	}
}

// Merge reads the output of `towtank fuzz --json` from r, and adds the results to the summary. It skips seeds that were
// already counted with the same flags. fileName is used only in error messages.
func (s *Summary) Merge(fileName string, r io.Reader) error {
	in := bufio.NewScanner(r)
	in.Buffer(nil, maxLineBytes)
	for n := 1; in.Scan(); n++ {
		var seed Seed
		if err := json.Unmarshal(in.Bytes(), &seed); err != nil {
			return fmt.Errorf("%s:%d: want a JSON object, one a line: %w", fileName, n, err)
		}
		if seed.Kind == "" {
			return fmt.Errorf("%s:%d: kind: found none, allowed: what towtank fuzz --json writes", fileName, n)
		}
		if seed.Kind != "seed" {
			continue // a later version may write other lines, too
		}
		if seed.Version != resultVersion {
			return fmt.Errorf("%s:%d: found version %d, allowed %d", fileName, n, seed.Version, resultVersion)
		}
		reached := seed.Reached
		seed.Reached = nil
		s.add(&seed, reached)
	}
	if err := in.Err(); err != nil {
		return fmt.Errorf("%s: %w", fileName, err)
	}
	return nil
}

// maxLineBytes is the maximum length of a line that Merge reads.
const maxLineBytes = 64 << 20

// Sorts returns the groups of findings, the most frequent first.
func (s *Summary) Sorts() []*Sort {
	out := slices.Collect(maps.Values(s.Findings))
	slices.SortFunc(out, func(a, b *Sort) int {
		return cmp.Or(cmp.Compare(b.Seeds, a.Seeds), cmp.Compare(a.Seed, b.Seed),
			cmp.Compare(a.Example.Key(), b.Example.Key()))
	})
	return out
}

// Write prints the summary in human-readable form. wallTime is how long the campaign took, or 0 if that is unknown.
func (s *Summary) Write(w io.Writer, wallTime time.Duration) {
	if len(s.Tally) > 0 {
		invariant.WriteTotals(w, s.Tally)
	}
	for _, f := range s.Sorts() {
		seeds := fmt.Sprint(f.Seeds, " seeds")
		if f.Seeds == 1 {
			seeds = "1 seed"
		}
		fmt.Fprintf(w, "FOUND by %s: %s\n  first: towtank replay --seed %d%s\n", seeds, f.Example.String(), f.Seed, f.Args)
	}
	fmt.Fprintf(w, "%d seeds, %d failed; %d steps, %.1f simulated hours", s.Seeds, s.Failed, s.Steps, s.Virtual.Hours())
	if wallTime > 0 && s.Seeds > 0 {
		fmt.Fprintf(w, " in %s: %.1f seeds/s, %.0f simulated seconds a second", wallTime.Round(time.Second/10),
			float64(s.Seeds)/wallTime.Seconds(), s.Virtual.Seconds()/wallTime.Seconds())
	}
	if len(s.Reached) > 0 {
		fmt.Fprintf(w, "; reached %d", len(s.Reached))
	}
	fmt.Fprintln(w)
}
