package mutant

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const program = `package main

var start = 10 + 1

func step(n int) (next int) {
	next = n + 1
	return
}

func main() { println(step(start)) }
`

func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// One program has all the bugs, and only the bug that is enabled has an effect.
func TestSwitch(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "go.mod", "module m\n\ngo 1.22\n")
	write(t, dir, "a.go", program)
	all := []*Mutant{
		{Bug: 1, File: "a.go", Old: "n + 1", New: "n - 1"}, {Bug: 2, File: "a.go", Old: "n + 1", New: "n * 2"},
		{Bug: 3, File: "a.go", Old: "10 + 1", New: "20"}, {Bug: 4, File: "a.go", Old: "step(start)", New: "0"},
	}
	if err := Build(dir, all, ".", filepath.Join(dir, "m")); err != nil {
		t.Fatal(err)
	}
	for bug, want := range map[string]string{"": "12\n", "1": "10\n", "2": "22\n", "3": "21\n", "4": "0\n"} {
		run := exec.Command(filepath.Join(dir, "m"))
		run.Env = []string{Variable + "=" + bug}
		if got, err := run.CombinedOutput(); err != nil || string(got) != want {
			t.Errorf("bug %q: got %q, %v; want %q", bug, got, err, want)
		}
	}
}

// The error for a mutant that is malformed, or does not apply, names the mutant's file.
func TestMistakes(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, "a.go", program)
	const head = "bug: 1\ncause: x\nfile: a.go\n-- old --\n"
	for text, want := range map[string]string{
		head + "func gone() {}\n-- new --\n":        "0 times, not once",
		head + "n + 1\n-- new --\nn +{\n":           "with the bug in it",
		head + "package main\n-- new --\npackage b": "inside one function",
		"bug: one\n":        "bug:",
		"colour: blue\n":    "allowed",
		"bug: 1\nfile: a\n": "are needed",
	} {
		m, err := Read(write(t, dir, "m.txtar", text))
		if err == nil {
			_, err = Plant(dir, []*Mutant{m})
		}
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "m.txtar") {
			t.Errorf("%q: %v, want something with %q", text, err, want)
		}
	}
}
