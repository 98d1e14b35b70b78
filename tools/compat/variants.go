package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	typedCommand = regexp.MustCompile(`(?m)^\s*(\[.*\] )?host `)
	optionLine   = regexp.MustCompile(`(?m)^option .*$`)
)

// variantsOf returns the texts of a scenario that each lack one of its options, by that option. It returns none unless
// the scenario types a command on a machine.
//
// The files of a release only pass with their own options. Seeds try all options, but type few commands. So only such
// variants show whether the invariants have begun to misjudge what a user has typed.
func variantsOf(text string) map[string]string {
	if !typedCommand.MatchString(text) {
		return nil
	}
	variants := map[string]string{}
	for _, at := range optionLine.FindAllStringIndex(text, -1) {
		line, _, _ := strings.Cut(text[at[0]:at[1]], "#")
		options := strings.Fields(line)[1:]
		for i, option := range options {
			shorter := ""
			if len(options) > 1 {
				shorter = "option " + strings.Join(slices.Concat(options[:i], options[i+1:]), " ")
			}
			variants[option] = text[:at[0]] + shorter + text[at[1]:]
		}
	}
	return variants
}

// compareVariants returns a message for each variant of the release's scenarios that violates an invariant in the
// working tree, but none in the release. The expectations of a variant do not count, because they may need the option.
func (p builtTrees) compareVariants() (breaks []string, err error) {
	dir, err := os.MkdirTemp("", "compat-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(p.releasedTree, "scenarios"))); err != nil {
		return nil, err
	}
	descriptions, err := writeVariants(dir)
	if err != nil {
		return nil, err
	}
	now, err := violating(p.currentBin, dir, slices.Sorted(maps.Keys(descriptions)))
	if err != nil {
		return nil, err
	}
	before, err := violating(p.releasedBin, dir, now)
	for _, name := range subtract(now, before) {
		breaks = append(breaks, fmt.Sprintf("scenario of %s: %s violates an invariant", p.commit, descriptions[name]))
	}
	return breaks, err
}

// writeVariants writes the variants of each scenario in dir beside the original, whose manifests they may need. It
// returns a description of each variant, by its path in dir.
func writeVariants(dir string) (map[string]string, error) {
	descriptions := map[string]string{}
	return descriptions, fs.WalkDir(os.DirFS(dir), ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".scenario" || strings.Contains(name, "testdata/") {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, name))
		for option, variant := range variantsOf(string(text)) {
			path := fmt.Sprintf("%s-%d.scenario", name, len(descriptions))
			descriptions[path] = fmt.Sprintf("scenarios/%s without %s", name, option)
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, path), []byte(variant), 0o600))
		}
		return err
	})
}

// violating runs the scenario files in dir with the towtank in binDir, and returns those that violate an invariant.
func violating(binDir, dir string, files []string) (names []string, err error) {
	if len(files) == 0 {
		return nil, nil
	}
	out, runErr := run(dir, filepath.Join(binDir, "towtank"), slices.Concat([]string{"run", "--json"}, files)...)
	ended := false
	for line := range bytes.Lines(out) {
		var l struct{ Kind, File, Result string }
		if err := json.Unmarshal(line, &l); err != nil {
			return nil, errors.Join(runErr, fmt.Errorf("towtank run --json: %w", err))
		}
		ended = ended || l.Kind == "end"
		if l.Kind == "invariant" && l.Result == "fail" && !slices.Contains(names, l.File) {
			names = append(names, l.File)
		}
	}
	if !ended {
		return nil, errors.Join(runErr, errors.New("towtank run --json has run no variant"))
	}
	return names, nil
}
