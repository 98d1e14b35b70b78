package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/cover"
)

// Every file, function and directory in unreached.txt exists.
func TestReasonsAreCurrent(t *testing.T) {
	reasons, err := readReasons(filepath.Base(reasonsFile))
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range reasons {
		var all []function
		if r.isDirectory() {
			_, err = os.Stat(filepath.Join("../../..", r.path))
		} else {
			all, err = functionsIn("../../..", r.path)
		}
		if err != nil {
			t.Errorf("%s:%d: %v", reasonsFile, r.line, err)
		}
		for _, name := range r.names {
			if !slices.ContainsFunc(all, func(f function) bool { return f.name == name }) {
				t.Errorf("%s:%d: %s has no function %s", reasonsFile, r.line, r.path, name)
			}
		}
	}
}

// A function that no seed has reached fails the run unless it has a reason. Its statements count in both cases.
func TestReport(t *testing.T) {
	dir := t.TempDir()
	const source = "package a\nfunc used() { f() }\nfunc (*T[K]) unused() { f(); f(); f() }\n"
	if err := os.WriteFile(filepath.Join(dir, "a.go"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	all, err := coverageByFunction(dir, []*cover.Profile{{FileName: "towtank/a.go", Blocks: []cover.ProfileBlock{
		{StartLine: 2, EndLine: 2, NumStmt: 1, Count: 1}, {StartLine: 3, EndLine: 3, NumStmt: 3},
	}}})
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := report(&out, all, nil); err == nil || !strings.HasSuffix(err.Error(), "\na.go T.unused") {
		t.Errorf("without a reason: %v", err)
	}
	out.Reset()
	err = report(&out, all, []reason{{path: "a.go", names: []string{"T.unused"}, why: "It is for users."}})
	const want = "not reached: a.go T.unused: It is for users.\nThe seeds reached 1 of the agent's 4 statements " +
		"(25.0%).\n"
	if err != nil || out.String() != want {
		t.Errorf("with a reason: %v\n%s", err, out.String())
	}
	if report(&out, nil, nil) == nil {
		t.Error("a run without coverage passes")
	}
}
