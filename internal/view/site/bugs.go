package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"towtank/internal/view"
	"towtank/scenarios/gallery"
)

// recordBugs records the example scenarios that demonstrate known bugs. It runs each scenario with an agent into which
// that bug was deliberately added, and writes the recordings to dir/bugs. It returns the section of the page's example
// gallery that lists the recordings.
func recordBugs(dir string) (view.Group, error) {
	const title = "Bugs that others had. With the bug it is a recording; mended it is the agent of this page."
	group := view.Group{Title: title}
	bugs, err := gallery.Bugs()
	if err != nil {
		return group, err
	}
	if err := os.MkdirAll(filepath.Join(dir, "bugs"), 0o755); err != nil {
		return group, err
	}
	tmp, err := os.MkdirTemp("", "towtank-bugs-")
	if err != nil {
		return group, err
	}
	defer os.RemoveAll(tmp)
	recorder, err := buildRecorder(bugs, tmp)
	if err != nil {
		return group, err
	}
	for _, x := range bugs {
		data, err := recordBug(recorder, x)
		if err != nil {
			return group, fmt.Errorf("bug %d: %w", x.Bug, err)
		}
		x.Record = fmt.Sprintf("bugs/%d.json.gz", x.Bug)
		if err := os.WriteFile(filepath.Join(dir, x.Record), data, 0o644); err != nil {
			return group, err
		}
		x.Source = "" // The record has the scenario, so the page loads it only on demand.
		group.Examples = append(group.Examples, x)
	}
	return group, nil
}

// recordBug runs example scenario x in the given recorder program, with the bug that the example demonstrates enabled.
// It returns the recording of the run as gzipped JSON. It returns an error if the scenario does not fail.
func recordBug(recorder string, x gallery.Example) ([]byte, error) {
	run := exec.Command(recorder, x.Name)
	run.Env = append(os.Environ(), fmt.Sprintf("%s=%d", bugVariable, x.Bug))
	run.Stdin = strings.NewReader(x.Source)
	var errs bytes.Buffer
	run.Stderr = &errs
	data, err := run.Output()
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, errs.String())
	}
	var r struct{ Result string }
	if err := json.Unmarshal(data, &r); err != nil {
		return nil, fmt.Errorf("the record of %s: %w", x.Name, err)
	}
	if r.Result != "fail" {
		return nil, fmt.Errorf("%s holds with the bug, too (%q)", x.Name, r.Result)
	}
	return gzipRecord(data)
}
