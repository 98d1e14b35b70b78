// Package programs finds the programs of ours that run on real nodes.
package programs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"towtank/e2e/cleanup"
	"towtank/internal/real/marker"
)

// Names are those of their files.
var Names = []string{"towtank-agent", "towtank-agent-faults", "towtank-controller", "towtank-cni", "towtank-peer"}

// Variable names their directory for what is not installed beside them, such as tests.
const Variable = "TOWTANK_PROGRAMS"

// Dir returns their directory. If they are not beside this program it builds them, once for this process.
var Dir = sync.OnceValues(func() (string, error) {
	if dir := os.Getenv(Variable); dir != "" {
		if !hasAllPrograms(dir) {
			return "", fmt.Errorf("%s=%s: %s are not all there", Variable, dir, strings.Join(Names, ", "))
		}
		return dir, nil
	}
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	if dir := filepath.Dir(self); hasAllPrograms(dir) {
		return dir, nil
	}
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Path}} {{.Dir}}").Output()
	module, source, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	if err != nil || module != "towtank" {
		return "", fmt.Errorf("%s are not all beside %s, and cannot be built: "+
			"this is not towtank's source tree (make build)", strings.Join(Names, ", "), self)
	}
	return build(source)
})

func build(source string) (string, error) {
	to, err := marker.MkdirTemp(cleanup.Prefix(os.Getpid()))
	if err != nil {
		return "", err
	}
	if _, err := cleanup.OnSignal(func() { os.RemoveAll(to) }); err != nil {
		return "", errors.Join(err, os.RemoveAll(to))
	}
	build := exec.Command("go", "build", "-o", to)
	for _, name := range Names {
		build.Args = append(build.Args, "./cmd/"+name)
	}
	build.Dir = source
	if text, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w: %s", err, text)
	}
	return to, nil
}

func hasAllPrograms(dir string) bool {
	for _, name := range Names {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			return false
		}
	}
	return true
}
