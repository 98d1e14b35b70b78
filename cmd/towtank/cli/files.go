package cli

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/try/inputs"
	"towtank/internal/try/plan"
	"towtank/lib/dedent"
	"towtank/lib/escape"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// scenarioSuffix is the file name extension of scenario files.
const scenarioSuffix = ".scenario"

// stdin is the argument that stands for the standard input, and stdinName its name in messages.
const (
	stdin     = inputs.Stdin
	stdinName = inputs.StdinName
)

// findFiles expands command-line arguments to paths of scenario files:
//   - A directory expands to the scenario files that scenariosBelow finds in it.
//   - An argument with the prefix "builtin:" expands to the matching scenarios that are embedded in this program.
//   - The name of an existing file, and "-", are returned unchanged.
func findFiles(args []string) ([]string, error) {
	var out []string
	for _, a := range args {
		if a == stdin {
			out = append(out, a)
			continue
		}
		if strings.HasPrefix(a, inputs.Builtin) {
			found, err := inputs.BuiltinScenarios(a)
			if err != nil {
				return nil, &exitError{exitInvalid, err}
			}
			out = append(out, found...)
			continue
		}
		info, err := os.Stat(a)
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		if !info.IsDir() {
			out = append(out, a)
			continue
		}
		found, err := scenariosBelow(a)
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		if len(found) == 0 {
			return nil, invalidf("%s: there is no %s file below it", a, scenarioSuffix)
		}
		out = append(out, found...)
	}
	return out, nil
}

// scenariosBelow returns the sorted paths of all scenario files below dir. It skips subdirectories that are named
// testdata or start with a dot.
func scenariosBelow(dir string) ([]string, error) {
	var out []string
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != dir && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case !d.IsDir() && strings.HasSuffix(path, scenarioSuffix):
			out = append(out, path)
		}
		return nil
	})
	slices.Sort(out)
	return out, err
}

// read returns the display name and the contents of the file at path, or of the standard input if path is "-".
func (t *terminal) read(path string) (name string, data []byte, err error) {
	if again, ok := t.peekedFiles[path]; ok {
		data = again
	} else if path == stdin {
		data, err = manifest.All(t.in)
	} else {
		data, err = inputs.ReadFile(path)
	}
	return nameOf(path), data, err
}

// dirOf returns the directory of the scenario file at path, or "." for the standard input. Manifests that the scenario
// applies but does not embed are read from that directory.
func dirOf(path string) string {
	if path == stdin {
		return "."
	}
	return filepath.Dir(path)
}

// nameOf returns the name that messages use for the file at path.
func nameOf(path string) string {
	if path == stdin {
		return stdinName
	}
	return escape.Line(filepath.ToSlash(path))
}

// parse reads and parses the scenario at path. All its errors have the exit status exitInvalid.
func (t *terminal) parse(path string) (*lang.File, error) {
	if info, err := os.Stat(path); path != stdin && err == nil && info.IsDir() {
		return nil, invalidf("%s: found a directory, allowed: one scenario file", path)
	}
	name, data, err := t.read(path)
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	if isManifest(data) {
		return nil, notAScenario(name)
	}
	f, err := lang.ParseBeside(name, dedent.Spaces(data), lang.FilesIn(dirOf(path)))
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	// A scenario without nodes would run nothing and could never fail. It is most likely a truncated file or an empty
	// pipe.
	if !slices.ContainsFunc(f.Lines, func(l lang.Line) bool { _, ok := l.Step.(lang.Nodes); return ok }) {
		return nil, invalidf("%s: no nodes: found %d lines without the command nodes NAME…", name,
			strings.Count(string(data), "\n"))
	}
	return f, nil
}

// isManifest reports whether data starts like a Kubernetes manifest in YAML or JSON, and so is not a scenario.
func isManifest(data []byte) bool { return manifestStart.Match(manifest.Text(data)) }

var manifestStart = regexp.MustCompile(`\A(\s*(#.*)?\n|---.*\n|%.*\n)*\s*(\w+:(\s|$)|(--- +|\[\s*)?\{)`)

// planIfManifests reads the file or directory at path, and returns a plan for building its cluster in the simulator.
// The path may hold Kubernetes manifests or an archive from towtank bundle. The plan is nil if the path is a scenario,
// or a directory that contains scenarios.
func (t *terminal) planIfManifests(path string) (*plan.Plan, error) {
	return t.planIfManifestsIn(path, "")
}

// planIfManifestsIn returns a plan for simulating the manifests at path, or nil if the path holds scenarios. Unlike
// planIfManifests, it takes a default namespace for objects that have none.
func (t *terminal) planIfManifestsIn(path, namespace string) (*plan.Plan, error) {
	info, err := os.Stat(path)
	switch {
	case strings.HasSuffix(path, scenarioSuffix):
		return nil, nil
	case bundle.Is(path):
	case path != stdin && err == nil && info.IsDir():
		if found, _ := scenariosBelow(path); len(found) > 0 {
			return nil, nil
		}
	case inputs.IsServed(path), slices.Contains([]string{".yaml", ".yml", ".json", ".tgz"}, filepath.Ext(path)):
	default:
		_, data, err := t.read(path)
		if err != nil {
			return nil, &exitError{exitInvalid, err}
		}
		t.peekedFiles = map[string][]byte{path: data} // it may be a pipe
		if !isManifest(data) {
			return nil, nil
		}
		if info == nil || !info.Mode().IsRegular() {
			t.in = bytes.NewReader(data)
			path = stdin
		}
	}
	return t.plan([]string{path}, namespace, plan.NewForReal)
}

func notAScenario(name string) error {
	return invalidf("%s: this is a manifest, not a scenario: towtank try %s", name, name)
}

// withFinalCommand returns a copy of scenario f, with the given command appended as the last step. If lastLine is
// positive, the copy omits the lines after that line number. Errors about the command have no file position, because
// the command is not in the file.
func withFinalCommand(f *lang.File, lastLine int, command string) (*lang.File, error) {
	step, err := lang.ParseStep(command)
	if err != nil {
		return nil, invalidf("%s", strings.ReplaceAll(err.Error(), "step:1: ", ""))
	}
	g := *f
	g.Lines = slices.Clone(f.Lines)
	last := 0
	for i := range g.Lines {
		if lastLine > 0 && g.Lines[i].Number > lastLine {
			g.Lines = g.Lines[:i]
			break
		}
		last = g.Lines[i].Number
	}
	if lastLine > 0 && lastLine > last && len(g.Lines) == len(f.Lines) {
		return nil, invalidf("--line %d: %s has commands up to line %d only", lastLine, f.Name, last)
	}
	// Give the command an unused line number, so that its errors can be distinguished from errors in the file.
	g.Lines = append(g.Lines, lang.Line{Number: maxLineNumber(f.Lines) + 1, Step: step})
	if err := g.Check(); err != nil {
		return nil, stripFinalPosition(err, &g)
	}
	return &g, nil
}

// maxLineNumber returns the highest line number in list, including the bodies of loops.
func maxLineNumber(list []lang.Line) (n int) {
	for i := range list {
		n = max(n, list[i].Number)
		if list[i].Loop != nil {
			n = max(n, maxLineNumber(list[i].Loop.Body))
		}
	}
	return n
}

// writeFile writes an output file. Its error has the exit status exitInvalid.
func writeFile(path string, data []byte) error {
	if err := os.WriteFile(path, data, 0o644); err != nil {
		return &exitError{exitInvalid, err}
	}
	return nil
}
