package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"towtank/scenarios/fuzz"
)

// ensureJSONFlag makes sure that the arguments for towtank fuzz include the --json flag. If the flag is missing, it is
// added with a file in the directory tmp. The function returns the complete arguments, and the path of the file that
// the flag names.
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

// checkTally checks that fuzzing has exercised the invariants enough. resultsFile holds the latest output of `towtank
// fuzz --json`. checkTally appends that output to the results of earlier runs, which are kept in countersDir. It
// returns an error if all runs together checked an invariant rule too rarely, or never needed one of the rules'
// exemptions.
func checkTally(resultsFile, countersDir string) error {
	part, err := os.ReadFile(resultsFile)
	if err != nil {
		return err
	}
	name := filepath.Join(countersDir, "seeds.jsonl")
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
