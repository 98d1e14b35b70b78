package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// builtTrees is a release and the working tree, both built.
type builtTrees struct{ releasedTree, releasedBin, currentBin string }

func (r release) build() (p builtTrees, err error) {
	if p.releasedTree, err = r.source(); err != nil {
		return p, err
	}
	if p.releasedBin, err = build(p.releasedTree); err != nil {
		return p, err
	}
	p.currentBin, err = build(".")
	return p, err
}

// comparePrograms gives the current programs what users have from a release.
func comparePrograms(r release) (breaks []string, err error) {
	p, err := r.build()
	if err != nil {
		return nil, err
	}
	for _, compare := range []func() ([]string, error){p.compareCommandLines, p.runReleasedScenarios, p.compareRecords, p.comparePageLinks} {
		more, err := compare()
		if err != nil {
			return nil, err
		}
		breaks = append(breaks, more...)
	}
	return breaks, nil
}

func (p builtTrees) compareCommandLines() (breaks []string, err error) {
	for _, name := range programNames {
		released, err := commandLine(p.releasedBin, name)
		if err != nil {
			return nil, err
		}
		current, err := commandLine(p.currentBin, name)
		if err != nil {
			return nil, err
		}
		breaks = append(breaks, removedLines(released, current)...)
	}
	return breaks, nil
}

// commandLine returns a command, its flags, and the same of the commands below it.
func commandLine(bin string, words ...string) ([]string, error) {
	help, err := run(".", filepath.Join(bin, words[0]), slices.Concat(words[1:], []string{"--help"})...)
	if err != nil {
		return nil, err
	}
	lines, subcommands := parseHelp(strings.Join(words, " "), string(help))
	for _, name := range subcommands {
		more, err := commandLine(bin, slices.Concat(words, []string{name})...)
		if err != nil {
			return nil, err
		}
		lines = append(lines, more...)
	}
	return lines, nil
}

var (
	// A title and the indented lines below it. Commands are listed under every title but those of nonCommandSections.
	helpSection        = regexp.MustCompile(`(?m)^(\S.*):\n((?:  .*\n)+)`)
	nonCommandSections = []string{"Usage", "Aliases", "Examples", "Flags", "Global Flags"}
	// A flag's long name, then the name of its value if it takes one.
	helpFlag = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)( \S)?`)
)

// parseHelp reads what cobra prints for a command.
func parseHelp(command, help string) (lines, subcommands []string) {
	lines = []string{"command " + command}
	_, flags, _ := strings.Cut(help, "\nFlags:\n")
	for _, m := range helpFlag.FindAllStringSubmatch(flags, -1) {
		for _, name := range m[1:3] {
			if name != "" && m[3] != "" {
				name += " VALUE"
			}
			if name != "" {
				lines = append(lines, "flag "+command+" "+name)
			}
		}
	}
	_, sections, _ := strings.Cut(help, "Usage:\n")
	for _, m := range helpSection.FindAllStringSubmatch(sections, -1) {
		if slices.Contains(nonCommandSections, m[1]) {
			continue
		}
		for line := range strings.Lines(m[2]) {
			if name := strings.Fields(line)[0]; name != "help" && name != "completion" {
				subcommands = append(subcommands, name)
			}
		}
	}
	return lines, subcommands
}

// runReleasedScenarios runs the scenarios that the release shipped, but for those that are still shipped as they were.
func (p builtTrees) runReleasedScenarios() (breaks []string, err error) {
	args := []string{"run", "--json"}
	err = fs.WalkDir(os.DirFS(p.releasedTree), "scenarios", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".scenario" || strings.Contains(name, "/testdata/") {
			return err
		}
		released, err := os.ReadFile(filepath.Join(p.releasedTree, name))
		if current, _ := os.ReadFile(name); !bytes.Equal(released, current) {
			args = append(args, name)
		}
		return err
	})
	if err != nil || len(args) == 2 {
		return nil, err
	}
	out, runErr := run(p.releasedTree, filepath.Join(p.currentBin, "towtank"), args...)
	for line := range bytes.Lines(out) {
		var l struct{ Kind, File, Result string }
		if err := json.Unmarshal(line, &l); err != nil {
			return nil, errors.Join(runErr, fmt.Errorf("towtank run --json: %w", err))
		}
		text := fmt.Sprintf("scenario %s: does not pass", l.File)
		if (l.Result == "broken" || (l.Kind == "end" && l.Result != "pass")) && !slices.Contains(breaks, text) {
			breaks = append(breaks, text)
		}
	}
	if len(breaks) > 0 {
		runErr = nil
	}
	return breaks, runErr
}

// updateNodes has TestRollingUpdate of e2e/netns run with the programs of a release. For the last release, the test of
// direct server return also runs in a guest, because the kernel's datapath remembers those connections differently.
func updateNodes(r release) ([]string, error) {
	p, err := r.build()
	if err != nil {
		return nil, err
	}
	runs := [][]string{{"-run=RollingUpdate"}}
	if r == releases[len(releases)-1] {
		inGuest := "-exec=go run towtank/internal/real/guest/exec -with " + p.releasedBin
		runs = append(runs, []string{"-run=RollingUpdateKeepsDirectConnections", inGuest})
	}
	for _, flags := range runs {
		test := []string{"TOWTANK_RELEASE=" + p.releasedBin, "TOWTANK_PROGRAMS=" + p.currentBin,
			"go", "test", "-count=1", "-timeout=1h"}
		if out, err := run(".", "env", slices.Concat(test, flags, []string{"./e2e/netns"})...); err != nil {
			return []string{fmt.Sprintf("%v%s", err, out)}, nil
		}
	}
	return nil, nil
}
