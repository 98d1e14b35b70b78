package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/tools/txtar"

	"towtank/scenarios/gallery"
)

// bugVariable is the environment variable by which the recorder is told which bug to have.
const bugVariable = "TOWTANK_BUG"

// buildRecorder builds one recorder below dir that has all the bugs, each behind a switch, and returns its path: a
// build takes much longer than a run. No file of the tree is changed.
func buildRecorder(bugs []gallery.Example, dir string) (string, error) {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("go list -m: %w", err)
	}
	root := strings.TrimSpace(string(out))
	files := map[string]string{}
	for _, x := range bugs {
		if err := plant(root, x.Bug, files); err != nil {
			return "", fmt.Errorf("bug %d: %w", x.Bug, err)
		}
	}
	replace := map[string]string{}
	for name, text := range files {
		replace[name] = filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		if err := os.WriteFile(replace[name], []byte(text), 0o644); err != nil {
			return "", err
		}
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay, recorder := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "recorder")
	if err := os.WriteFile(overlay, list, 0o644); err != nil {
		return "", err
	}
	build := exec.Command("go", "build", "-ldflags=-s -w", "-overlay", overlay, "-o", recorder,
		"towtank/web/site/recorder")
	if text, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building the agent with the bugs: %w\n%s", err, text)
	}
	return recorder, nil
}

// plant puts a bug of the museum into files, which are texts by path: the function that the bug changes begins with its
// changed body, which runs in its place if the bug is switched on.
func plant(root string, bug int, files map[string]string) error {
	a, err := txtar.ParseFile(filepath.Join(root, fmt.Sprintf("scenarios/museum/mutants/bug-%03d.txtar", bug)))
	if err != nil {
		return err
	}
	part := map[string]string{}
	for _, f := range a.Files {
		part[f.Name] = strings.TrimSuffix(string(f.Data), "\n")
	}
	_, name, _ := strings.Cut(string(a.Comment), "\nfile: ")
	name, _, _ = strings.Cut(name, "\n")
	name = filepath.Join(root, name)
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	text := string(data)
	if strings.Count(text, part["old"]) != 1 {
		return fmt.Errorf("%s: want the text that the bug changes once", name)
	}
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, name, text, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	for _, d := range file.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		from, to := set.Position(f.Body.Lbrace).Offset+1, set.Position(f.Body.Rbrace).Offset
		if !strings.Contains(text[from:to], part["old"]) {
			continue
		}
		body := strings.Replace(text[from:to], part["old"], part["new"], 1)
		if f.Type.Results == nil {
			body += "\nreturn\n"
		}
		head := text[set.Position(f.Pos()).Offset:from] // by which it is found after other bugs were put into the file
		files[name] = strings.Replace(cmp.Or(files[name], text), head,
			fmt.Sprintf("%s\nif plantedBug == \"%d\" {%s}\n", head, bug, body), 1)
		files[filepath.Join(filepath.Dir(name), "planted.go")] = fmt.Sprintf(
			"package %s\n\nimport \"os\"\n\nvar plantedBug = os.Getenv(%q)\n", file.Name, bugVariable)
		return nil
	}
	return fmt.Errorf("%s: want the text that the bug changes inside of one function", name)
}
