package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"towtank/internal/ground/mutant"
	"towtank/scenarios/gallery"
)

// bugVariable is the environment variable by which the recorder is told which bug to have.
const bugVariable = mutant.Variable

// buildRecorder builds one recorder below dir that has all the bugs, each behind a switch, and returns its path.
func buildRecorder(bugs []gallery.Example, dir string) (string, error) {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("go list -m: %w", err)
	}
	root := strings.TrimSpace(string(out))
	var mutants []*mutant.Mutant
	for _, x := range bugs {
		m, err := mutant.Read(filepath.Join(root, fmt.Sprintf("scenarios/museum/mutants/bug-%03d.txtar", x.Bug)))
		if err != nil {
			return "", err
		}
		mutants = append(mutants, m)
	}
	recorder := filepath.Join(dir, "recorder")
	return recorder, mutant.Build(root, mutants, "towtank/web/site/recorder", recorder)
}
