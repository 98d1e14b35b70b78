//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"
)

// result is the outcome of the latest run of a check.
type result struct {
	Passed bool          `json:"passed"`
	Commit string        `json:"commit"`
	Took   time.Duration `json:"nanoseconds"`
}

// results holds the latest result of each check. The results are stored in the file results.json in the directory dir,
// next to one log file per check.
type results struct {
	dir    string
	byName map[string]result
}

func (r results) path() string { return filepath.Join(r.dir, "results.json") }

func (r results) logPath(name string) string { return filepath.Join(r.dir, name+".log") }

func openResults(dir string) (results, error) {
	r := results{dir, map[string]result{}}
	data, err := os.ReadFile(r.path())
	if errors.Is(err, fs.ErrNotExist) {
		return r, os.MkdirAll(dir, 0o755)
	}
	if err == nil {
		err = json.Unmarshal(data, &r.byName)
	}
	if err != nil {
		return r, fmt.Errorf("reading %s: %w; -fresh starts again", r.path(), err)
	}
	return r, nil
}

// save writes results.json atomically, because the process may be killed at any time.
func (r results) save() error {
	data, err := json.MarshalIndent(r.byName, "", "  ")
	if err == nil {
		err = os.WriteFile(r.path()+".new", data, 0o644)
	}
	if err != nil {
		return err
	}
	return os.Rename(r.path()+".new", r.path())
}

func (r results) anyRanOn(commit string) bool {
	for _, last := range r.byName {
		if last.Commit == commit {
			return true
		}
	}
	return false
}

// print writes a table with the latest result of each given check, and reports whether they have all passed. A pass
// counts even if it was on a commit other than the given head commit.
func (r results) print(w io.Writer, all []check, head string) bool {
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprint(table, "\nCHECK\tRESULT\tCOMMIT\tTIME\tLOG\n")
	passed := 0
	failed := 0
	older := 0
	for _, c := range all {
		last, ran := r.byName[c.name]
		if !ran {
			fmt.Fprintf(table, "%s\tnot run\t-\t-\t-\n", c.name)
			continue
		}
		outcome := "pass"
		switch {
		case !last.Passed:
			outcome = "FAIL"
			failed++
		case last.Commit != head:
			older++
			fallthrough
		default:
			passed++
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", c.name, outcome, last.Commit, last.Took.Round(time.Second),
			r.logPath(c.name))
	}
	table.Flush()
	fmt.Fprintf(w, "%d passed (%d of them on another commit than %s), %d failed, %d not run\n", passed, older, head,
		failed, len(all)-passed-failed)
	return passed == len(all)
}
