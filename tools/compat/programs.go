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

// builtTrees has a release's commit, and the directories of its source, of its binaries, and of the working tree's
// binaries.
type builtTrees struct{ commit, releasedTree, releasedBin, currentBin string }

// build builds the binaries of the release and of the working tree.
func (r release) build() (p builtTrees, err error) {
	p.commit = r.commit
	if p.releasedTree, err = r.source(); err != nil {
		return p, err
	}
	if p.releasedBin, err = build(p.releasedTree); err != nil {
		return p, err
	}
	p.currentBin, err = build(".")
	return p, err
}

// comparePrograms checks that the current binaries and web page are compatible with release r. They must still accept
// the release's commands, flags, scenario files and page links. It returns a message for each incompatibility.
func comparePrograms(r release) (breaks []string, err error) {
	p, err := r.build()
	if err != nil {
		return nil, err
	}
	comparisons := []func() ([]string, error){p.compareCommandLines, p.runReleasedScenarios, openPageLinks}
	for _, compare := range comparisons {
		more, err := compare()
		if err != nil {
			return nil, err
		}
		breaks = append(breaks, more...)
	}
	return breaks, nil
}

// compareCommandLines reports the release's commands and flags that the current binaries lack.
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

// commandLine lists a program's commands and flags by running the program with --help. binDir is the directory of the
// binaries. commandPath is the program's name, followed by any subcommands. The result has one line for the command and
// one for each flag, followed by the same lines for every subcommand.
func commandLine(binDir string, commandPath ...string) ([]string, error) {
	help, err := run(".", filepath.Join(binDir, commandPath[0]), slices.Concat(commandPath[1:], []string{"--help"})...)
	if err != nil {
		return nil, err
	}
	lines, subcommands := parseHelp(strings.Join(commandPath, " "), string(help))
	for _, name := range subcommands {
		more, err := commandLine(binDir, slices.Concat(commandPath, []string{name})...)
		if err != nil {
			return nil, err
		}
		lines = append(lines, more...)
	}
	return lines, nil
}

var (
	// helpSection matches a heading and the indented lines below it. Every section lists subcommands, except for
	// nonCommandSections.
	helpSection        = regexp.MustCompile(`(?m)^(\S.*):\n((?:  .*\n)+)`)
	nonCommandSections = []string{"Usage", "Aliases", "Examples", "Flags", "Global Flags"}
	// helpFlag captures a flag's short name, its long name, and the start of its value's name if it takes a value.
	helpFlag = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)( \S)?`)
)

// parseHelp parses the cobra help text of the named command. The first result has one line for the command, and one for
// each short or long flag name. The second result has the names of the subcommands.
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

// runReleasedScenarios runs the release's scenario files with the current binary, and returns a message for each file
// that does not pass. It skips testdata directories.
func (p builtTrees) runReleasedScenarios() (breaks []string, err error) {
	args := []string{"run", "--json"}
	err = fs.WalkDir(os.DirFS(p.releasedTree), "scenarios", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(name) != ".scenario" || strings.Contains(name, "/testdata/") {
			return err
		}
		released, err := os.ReadFile(filepath.Join(p.releasedTree, name))
		if runsInSimulator(released) {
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
		text := fmt.Sprintf("scenario of %s: %s does not pass", p.commit, l.File)
		failed := l.Result == "broken" || (l.Kind == "end" && l.Result != "pass")
		if failed && !slices.Contains(breaks, text) {
			breaks = append(breaks, text)
		}
	}
	if len(breaks) > 0 {
		runErr = nil
	}
	return breaks, runErr
}

var backendsLine = regexp.MustCompile(`(?m)^backends ([^#\n]*)`)

// runsInSimulator reports whether a scenario is not limited to other backends.
func runsInSimulator(scenario []byte) bool {
	m := backendsLine.FindSubmatch(scenario)
	return m == nil || slices.Contains(strings.Fields(string(m[1])), "sim")
}

// updateNodes runs the rolling update tests in e2e/netns between release r and the working tree. It returns the output
// of a failed test run. The test of direct server return also runs in a virtual machine, because the kernel datapath
// tracks those connections differently.
func updateNodes(r release) ([]string, error) {
	r.keepsLibraries = true // A library's upgrade may change the messages between agents.
	p, err := r.build()
	if err != nil {
		return nil, err
	}
	inGuest := "-exec=go run towtank/e2e/guest/exec -with " + p.releasedBin
	runs := [][]string{{"-run=RollingUpdate"}, {"-run=RollingUpdateKeepsDirectConnections", inGuest}}
	for _, flags := range runs {
		test := []string{"TOWTANK_RELEASE=" + p.releasedBin, "TOWTANK_PROGRAMS=" + p.currentBin,
			"go", "test", "-count=1", "-timeout=1h"}
		if out, err := run(".", "env", slices.Concat(test, flags, []string{"./e2e/netns"})...); err != nil {
			return []string{fmt.Sprintf("%v%s", err, out)}, nil
		}
	}
	return nil, nil
}
