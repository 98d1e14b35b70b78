// Package mutant supports mutation testing. It builds one program that contains many known bugs, and an environment
// variable enables one of them at run time. This saves time, because a build takes much longer than a run. The source
// tree is not modified. Start with Load and Build.
package mutant

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/txtar"
)

// Mutant is one deliberate bug: the replacement of the text Old by New in the source file File.
type Mutant struct {
	Path  string // the .txtar file that describes the mutant
	Bug   int
	Area  string
	Cause string
	File  string
	// Profile names the fuzzing profile whose seeds are likely to catch the bug. BySeeds is set if generated seeds must
	// catch it.
	Profile string
	BySeeds bool
	// Found is text that the failure of such a seed must contain, so that an unrelated failure does not count.
	Found string
	// Survives explains why no test can catch the bug. If it is "", some test must catch it.
	Survives string
	Old, New string
}

// Load reads all *.txtar files in dir as mutants, and returns them sorted by bug number.
func Load(dir string) ([]*Mutant, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.txtar"))
	if err != nil {
		return nil, err
	}
	var out []*Mutant
	for _, p := range paths {
		m, err := Read(p)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(out, func(o *Mutant) bool { return o.Bug == m.Bug }) {
			return nil, fmt.Errorf("%s: another file has bug %d too", p, m.Bug)
		}
		out = append(out, m)
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%s: there are no mutants", dir)
	}
	slices.SortFunc(out, func(a, b *Mutant) int { return a.Bug - b.Bug })
	return out, nil
}

// Read parses the mutant in the .txtar file at path.
func Read(path string) (*Mutant, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	a := txtar.Parse(data)
	m := &Mutant{Path: path, Profile: "all"}
	texts := map[string]*string{"area": &m.Area, "cause": &m.Cause, "file": &m.File, "profile": &m.Profile,
		"survives": &m.Survives, "found": &m.Found}
	for n, line := range strings.Split(strings.TrimSpace(string(a.Comment)), "\n") {
		key, value, ok := strings.Cut(line, ": ")
		switch {
		case !ok:
			return nil, fmt.Errorf("%s:%d: want KEY: VALUE, found %q", path, n+1, line)
		case key == "bug":
			if m.Bug, err = strconv.Atoi(value); err != nil {
				return nil, fmt.Errorf("%s:%d: bug: %w", path, n+1, err)
			}
		case line == "seeds: required":
			m.BySeeds = true
		case texts[key] != nil:
			*texts[key] = value
		default:
			return nil, fmt.Errorf("%s:%d: found %q, allowed: bug, area, cause, file, profile, survives, found, "+
				"seeds: required", path, n+1, line)
		}
	}
	for _, f := range a.Files {
		text := strings.TrimSuffix(string(f.Data), "\n")
		switch f.Name {
		case "old":
			m.Old = text
		case "new":
			m.New = text
		default:
			return nil, fmt.Errorf("%s: found file %q, allowed: old, new", path, f.Name)
		}
	}
	if m.Bug == 0 || m.File == "" || m.Old == "" || m.Cause == "" {
		return nil, fmt.Errorf("%s: bug, cause, file and the file old are needed", path)
	}
	return m, nil
}
