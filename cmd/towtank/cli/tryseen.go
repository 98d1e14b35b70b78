package cli

import (
	"os"
	"slices"
	"strings"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/try/inputs"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/internal/try/recording"
	"towtank/internal/try/replay"
)

// trySeen implements try --seen, which tests whether the recorded connections still work in the cluster that args
// describes.
func (t *terminal) trySeen(args []string, o *tryOptions) error {
	if o.scenario || o.rollout || len(o.against) > 0 || o.report != "" ||
		!slices.Contains(findingFormats, o.format) {
		return invalidf("--seen: found it beside --scenario, --against, --rollout, --report or a --format for " +
			"tables, allowed: --expect, and --format text, json, markdown or sarif")
	}
	if err := rejectScenarios(args, "--seen"); err != nil {
		return err
	}
	expect, err := o.expectations()
	if err != nil {
		return err
	}
	rec, err := t.readRecording(o.seen, args)
	if err != nil {
		return err
	}
	t.input.mode.Simulate = plan.EnforceAlways
	now, err := t.build(args, o)
	if err != nil {
		return err
	}
	// Policies alone are enough, because the recording says which workloads there are.
	if err := now.plan.CheckTestable(); err != nil && !now.plan.HasPolicies() {
		return &exitError{exitInvalid, err}
	}
	options := paths.Options{Plan: now.plan, Namespace: o.namespace, Expect: expect}
	result, err := replay.Replay(now.live, options, rec, o.allowGaps, o.checks)
	if err != nil {
		return &exitError{exitInvalid, err}
	}
	return t.printFindings(result, result.OK, result.Notes, representativeFile(args, now.file.Name), o)
}

// rejectScenarios returns an error if any argument is a scenario file. The error message names the given feature, which
// is the flag or command that does not accept scenarios.
func rejectScenarios(args []string, feature string) error {
	if i := slices.IndexFunc(args, func(arg string) bool { return strings.HasSuffix(arg, scenarioSuffix) }); i >= 0 {
		return invalidf("%s: found a scenario, allowed with %s: manifests, a bundle or a cluster", args[i], feature)
	}
	return nil
}

// readRecording reads and merges seenFiles, the files of recorded connections that --seen lists. It returns nil if
// seenFiles is empty. inputArgs holds the command's other inputs, and is used only to check that the standard input is
// not named twice.
func (t *terminal) readRecording(seenFiles, inputArgs []string) (*recording.Recording, error) {
	if all := slices.Concat(seenFiles, inputArgs); slices.Contains(all[slices.Index(all, stdin)+1:], stdin) {
		return nil, invalidf("found - twice, allowed: once, as there is one standard input")
	}
	var files []recording.File
	for _, name := range seenFiles {
		f := recording.File{Name: name}
		var err error
		switch {
		case name == "":
			return nil, invalidf("--seen: found an empty value")
		case name == stdin:
			f.Name = inputs.StdinName
			f.Stream = t.in
		case bundle.Is(name):
			f.Data, err = bundle.ReadConnectionCounts(name)
		case strings.HasPrefix(name, inputs.Builtin):
			f.Data, err = inputs.ReadFile(name)
		default:
			var file *os.File
			if file, err = os.Open(name); err == nil {
				defer file.Close()
				f.Stream = file
			}
		}
		if err != nil {
			return nil, invalidf("--seen: %w", err)
		}
		files = append(files, f)
	}
	if files == nil {
		return nil, nil
	}
	rec, err := recording.Read(files...)
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	return rec, nil
}
