package mutant

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Variable is the environment variable that enables one deliberate bug in a program that Build has built. Its value is
// the bug's number.
const Variable = "TOWTANK_BUG"

// Assertion is the name of a Ginkgo report entry that is added to a spec when one of its Gomega assertions fails. The
// entry distinguishes such a failure from others, such as a panic.
const Assertion = "failed assertion"

// switchFile is the template of a Go file that reads the environment variable TOWTANK_BUG, which selects the deliberate
// bug to enable. The file is added to each package that contains such a bug.
const switchFile = `package %s

import "os"

var plantedBug = os.Getenv(%q)

func plantedValue[T any](bug string, mutated, original T) T {
	if plantedBug == bug {
		return mutated
	}
	return original
}
`

// insertion is a piece of text to insert at a byte offset in a source file.
type insertion struct {
	offset int
	text   string
}

// Plant inserts the given mutants (deliberate bugs) into copies of their source files. It also adds the file planted.go
// to each affected package. That file reads TOWTANK_BUG, the environment variable that enables a mutant. Plant returns
// the contents of all these files, keyed by their path relative to the directory root. It writes nothing to disk.
func Plant(root string, all []*Mutant) (map[string]string, error) {
	files := map[string]string{}
	insertions := map[string][]insertion{}
	for _, m := range all {
		data, err := os.ReadFile(filepath.Join(root, m.File))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Path, err)
		}
		pkg, some, err := m.insertions(string(data))
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.Path, err)
		}
		files[m.File], insertions[m.File] = string(data), append(insertions[m.File], some...)
		files[filepath.Join(filepath.Dir(m.File), "planted.go")] = fmt.Sprintf(switchFile, pkg, Variable)
	}
	for name, list := range insertions {
		slices.SortStableFunc(list, func(a, b insertion) int { return b.offset - a.offset })
		for _, i := range list {
			files[name] = files[name][:i.offset] + i.text + files[name][i.offset:]
		}
	}
	return files, nil
}

// insertions returns the edits that add the deliberate bug m to its source file, and that file's package name. The
// parameter text is the file's content.
//
// For a bug in a function, the edits prepend a mutated copy of the body, which runs instead of the original if the bug
// is enabled. For a bug in a variable's initial value, both the mutated and the original value are computed, and one is
// selected.
func (m *Mutant) insertions(text string) (pkg string, list []insertion, err error) {
	if n := strings.Count(text, m.Old); n != 1 {
		return "", nil, fmt.Errorf("the old text is in %s %d times, not once: adapt the mutant", m.File, n)
	}
	set := token.NewFileSet()
	if _, err := parser.ParseFile(set, m.File, strings.Replace(text, m.Old, m.New, 1), 0); err != nil {
		return "", nil, fmt.Errorf("with the bug in it: %w", err)
	}
	file, err := parser.ParseFile(set, m.File, text, parser.SkipObjectResolution)
	if err != nil {
		return "", nil, err
	}
	offset := func(p token.Pos) int { return set.Position(p).Offset }
	source := func(n ast.Node) string { return text[offset(n.Pos()):offset(n.End())] }
	mutated := func(n ast.Node) string { return strings.Replace(source(n), m.Old, m.New, 1) }
	for _, d := range file.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			if d.Body == nil || !strings.Contains(source(d.Body), m.Old) {
				continue
			}
			call := "func() " + mutated(d.Body) + "(); return"
			if d.Type.Results != nil {
				call = "return func() " + source(d.Type.Results) + " " + mutated(d.Body) + "()"
			}
			switched := fmt.Sprintf("\nif plantedBug == \"%d\" { %s }\n", m.Bug, call)
			return file.Name.Name, []insertion{{offset(d.Body.Lbrace) + 1, switched}}, nil
		case *ast.GenDecl:
			for _, s := range d.Specs {
				v, ok := s.(*ast.ValueSpec)
				if ok && d.Tok == token.VAR && len(v.Values) == 1 && strings.Contains(source(v.Values[0]), m.Old) {
					call := fmt.Sprintf("plantedValue(\"%d\", %s, ", m.Bug, mutated(v.Values[0]))
					return file.Name.Name, []insertion{{offset(v.Values[0].Pos()), call}, {offset(v.End()), ")"}}, nil
				}
			}
		}
	}
	return "", nil, fmt.Errorf("want the old text inside one function's body or one variable's value in %s", m.File)
}

// Build builds the package pkg with all given mutants compiled in, so that the environment variable TOWTANK_BUG can
// enable any one of them. The parameter root is the module's directory. The parameter program is the path of the
// executable to write, and must be absolute.
func Build(root string, all []*Mutant, pkg, program string) error {
	return compile(root, all, pkg, program, "build")
}

// BuildTests is like Build, but builds the test binaries of the packages that match pattern. It writes each to dir as
// NAME.test.
func BuildTests(root string, all []*Mutant, pattern, dir string) error {
	return compile(root, all, pattern, dir+string(filepath.Separator), "test", "-c", "-vet=off")
}

func compile(root string, all []*Mutant, pkg, output string, command ...string) error {
	files, err := Plant(root, all)
	if err != nil {
		return err
	}
	if root, err = filepath.Abs(root); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "towtank-mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	replace := map[string]string{}
	for name, text := range files {
		path := filepath.Join(dir, strings.ReplaceAll(filepath.ToSlash(name), "/", "-"))
		replace[filepath.Join(root, name)] = path
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	overlay := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, list, 0o600); err != nil {
		return err
	}
	build := exec.Command("go", append(command, "-ldflags=-s -w", "-overlay", overlay, "-o", output, pkg)...)
	build.Dir = root
	if text, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("building %s with the mutants: %w\n%s", pkg, err, text)
	}
	return nil
}
