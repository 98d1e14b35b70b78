package docs_test

import (
	"bytes"
	"encoding/xml"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/report"
)

var results = flag.String("results", "",
	"a `directory` with BACKEND.xml of towtank run --junit: what passed and what did not is taken in")

// passedFile has a line for each scenario that tests a behaviour: its name, and the backends on which it passed.
const passedFile = "testdata/passed.txt"

// readPassed returns the backends on which each scenario passed, by scenario name.
func readPassed(t *testing.T) map[string][]string {
	t.Helper()
	data, err := os.ReadFile(passedFile)
	if err != nil {
		t.Fatal(err)
	}
	passed := map[string][]string{}
	for line := range strings.Lines(string(data)) {
		words := strings.Fields(line)
		passed[words[0]] = words[1:]
	}
	if *results != "" {
		for _, backend := range recordedBackends {
			mergeResults(t, backend, passed)
		}
	}
	return passed
}

// mergeResults updates passed with the results in the JUnit file of backend, in the -results directory.
func mergeResults(t *testing.T, backend string, passed map[string][]string) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(*results, backend+".xml"))
	if err != nil {
		t.Fatal(err)
	}
	var run report.JUnit
	if err := xml.Unmarshal(data, &run); err != nil {
		t.Fatal(err)
	}
	for _, c := range run.Cases {
		name := strings.TrimSuffix(strings.TrimPrefix(c.Name, "scenarios/"), ".scenario")
		hasPassed := c.Failure == nil && c.Error == nil && c.Skipped == nil
		var on []string
		for _, b := range recordedBackends {
			if (b == backend && hasPassed) || (b != backend && slices.Contains(passed[name], b)) {
				on = append(on, b)
			}
		}
		passed[name] = on
	}
}

// writePassed writes passedFile, with one line for each scenario in inTable.
func writePassed(t *testing.T, passed map[string][]string, inTable map[string]bool) {
	t.Helper()
	var b bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(inTable)) {
		fmt.Fprintln(&b, strings.Join(append([]string{name}, passed[name]...), " "))
	}
	if err := os.WriteFile(passedFile, b.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}
