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
	"towtank/internal/ground/dedent"
	"towtank/internal/ground/plain"
	"towtank/internal/ground/reader"
	"towtank/internal/try/inputs"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
)

// Suffix is how the names of scenario files end.
const scenarioSuffix = ".scenario"

// stdin is the argument that stands for the standard input, and stdinName its name in messages.
const (
	stdin     = inputs.Stdin
	stdinName = inputs.StdinName
)

// findFiles returns the scenario files that arguments name: files as they are, of directories all
// *.scenario below, sorted, but for those in directories named testdata or beginning with a dot.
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

// read returns the text of a file or of the standard input, and its name in messages.
func (t *terminal) read(path string) (name string, data []byte, err error) {
	if again, ok := t.peekedFiles[path]; ok {
		data = again
	} else if path == stdin {
		data, err = reader.All(t.in)
	} else {
		data, err = inputs.ReadFile(path)
	}
	return nameOf(path), data, err
}

// dirOf is where the files are that a scenario applies and does not have in it.
func dirOf(path string) string {
	if path == stdin {
		return "."
	}
	return filepath.Dir(path)
}

// nameOf is the name of a file in messages.
func nameOf(path string) string {
	if path == stdin {
		return stdinName
	}
	return plain.Line(filepath.ToSlash(path))
}

// parse reads a scenario. The error is of exit status 2, and names file and line.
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
	// Without nodes there is nothing that could run, and nothing that could fail: most likely a file that was not
	// written to its end, or an empty pipe.
	if !slices.ContainsFunc(f.Lines, func(l lang.Line) bool { _, ok := l.Step.(lang.Nodes); return ok }) {
		return nil, invalidf("%s: no nodes: found %d lines without the command nodes NAME…", name,
			strings.Count(string(data), "\n"))
	}
	return f, nil
}

// isManifest reports whether a text begins as Kubernetes manifests do.
func isManifest(data []byte) bool { return manifestStart.Match(reader.Text(data)) }

var manifestStart = regexp.MustCompile(`\A(\s*(#.*)?\n|---.*\n|%.*\n)*\s*(\w+:(\s|$)|(--- +|\[\s*)?\{)`)

// planIfManifests returns the cluster of what a path names, or nil if that is a scenario.
func (t *terminal) planIfManifests(path string) (*plan.Plan, error) { return t.planIfManifestsIn(path, "") }

// planIfManifestsIn is manifests with a namespace for the objects that have none.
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
	return t.plan([]string{path}, namespace, plan.OfReal)
}

func notAScenario(name string) error {
	return invalidf("%s: this is a manifest, not a scenario: towtank try %s", name, name)
}

// withFinalCommand returns the file with the lines up to a number (0: all), and then one more command. The
// error names the command.
func withFinalCommand(f *lang.File, upTo int, command string) (*lang.File, error) {
	step, err := lang.ParseStep(command)
	if err != nil {
		return nil, invalidf("%s", strings.ReplaceAll(err.Error(), "step:1: ", ""))
	}
	g := *f
	g.Lines = slices.Clone(f.Lines)
	last := 0
	for i := range g.Lines {
		if upTo > 0 && g.Lines[i].Number > upTo {
			g.Lines = g.Lines[:i]
			break
		}
		last = g.Lines[i].Number
	}
	if upTo > 0 && upTo > last && len(g.Lines) == len(f.Lines) {
		return nil, invalidf("--line %d: %s has commands up to line %d only", upTo, f.Name, last)
	}
	// No line of the file has the number of the command, so that errors of it can be told from others.
	g.Lines = append(g.Lines, lang.Line{Number: maxLineNumber(f.Lines) + 1, Step: step})
	if err := g.Check(); err != nil {
		return nil, stripFinalPosition(err, &g)
	}
	return &g, nil
}

// maxLineNumber is the highest number that a line has, also in a loop.
func maxLineNumber(list []lang.Line) (n int) {
	for i := range list {
		n = max(n, list[i].Number)
		if list[i].Loop != nil {
			n = max(n, maxLineNumber(list[i].Loop.Body))
		}
	}
	return n
}

// writeFile writes a result.
func writeFile(path string, data []byte) error {
	if err := os.WriteFile(path, data, 0o644); err != nil {
		return &exitError{exitInvalid, err}
	}
	return nil
}
