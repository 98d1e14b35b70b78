package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"towtank/scenarios/gallery"
	"towtank/scenarios/museum/mutant"
)

// bugVariable is the environment variable that selects which deliberately added bug is enabled in the program
// internal/view/site/recorder.
const bugVariable = mutant.Variable

// buildRecorder builds the program internal/view/site/recorder in dir, and returns its path. The binary's agent
// contains the bugs that the given examples demonstrate. The environment variable bugVariable enables one of these bugs
// at run time.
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
	return recorder, mutant.Build(root, mutants, "towtank/internal/view/site/recorder", recorder)
}
