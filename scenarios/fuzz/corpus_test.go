package fuzz_test

import (
	"os"
	"strconv"
	"strings"
	"testing"

	"towtank/scenarios/fuzz"
)

// The seeds of the corpus find no failure, and together they reach high coverage. A change to the generator can turn a
// seed into another scenario. If the coverage then drops too low, choose new seeds.
func TestCorpus(t *testing.T) {
	if !*long {
		t.Skip("part of make test-long") // its seeds have their full length
	}
	data, err := os.ReadFile("testdata/corpus.txt")
	if err != nil {
		t.Fatal(err)
	}
	reached := map[string]bool{}
	for line := range strings.Lines(string(data)) {
		text, _, _ := strings.Cut(line, "#")
		text = strings.TrimSpace(text)
		if text == "" {
			continue
		}
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		r, all := fuzz.Try(seed, fuzz.DefaultConfig(), true, nil)
		if r.Failed() {
			t.Errorf("%s\n%v\nreplay: towtank replay --seed %d", r.Wrong, r.Findings, seed)
		}
		for _, what := range all {
			reached[what] = true
		}
	}
	const atLeast = 400
	if len(reached) < atLeast {
		t.Errorf("the corpus reaches %d, want %d and more: make it anew with towtank fuzz --corpus", len(reached),
			atLeast)
	}
	t.Logf("reached %d", len(reached))
}
