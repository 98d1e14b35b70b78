package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"towtank/scenarios/fuzz"
)

// ensureJSONFlag returns the arguments for towtank fuzz, and the results file that their --json flag names. If args
// lacks the flag, it adds one with a file in the directory tmp.
func ensureJSONFlag(args []string, tmp string) (all []string, file string) {
	for i, arg := range args {
		if name, is := strings.CutPrefix(arg, "--json="); is {
			return args, name
		}
		if arg == "--json" && i+1 < len(args) {
			return args, args[i+1]
		}
	}
	file = filepath.Join(tmp, "results.jsonl")
	return append(args, "--json", file), file
}

// checkTally appends the file results to the results of earlier runs, which are kept in the directory counters. It
// returns an error if the runs together have exercised an invariant rule or an exemption too rarely.
func checkTally(results, counters string) error {
	part, err := os.ReadFile(results)
	if err != nil {
		return err
	}
	name := filepath.Join(counters, "seeds.jsonl")
	earlier, err := os.ReadFile(name)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	all := string(earlier) + string(part)
	if err := os.WriteFile(name, []byte(all), 0o644); err != nil {
		return err
	}
	sum := fuzz.NewSummary()
	if err := sum.Merge(name, strings.NewReader(all)); err != nil {
		return err
	}
	if short := sum.Tally.Shortfalls(sum.Seeds); len(short) > 0 {
		return errors.New(strings.Join(short, "\n"))
	}
	return nil
}
