// Package programs finds or builds the Towtank binaries that run on real test nodes. Start with Dir.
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
	"towtank/internal/e2e/marker"
)

// Names lists the file names of the Towtank binaries that tests on real nodes run.
var Names = []string{"towtank-agent", "towtank-agent-faults", "towtank-controller", "towtank-cni", "towtank-peer"}

// DirVariable is the environment variable that names the directory of the binaries. It is for callers that are not
// installed in that directory, such as tests.
const DirVariable = "TOWTANK_PROGRAMS"

// Dir returns the directory that contains all binaries in Names. It uses the directory in the environment variable
// TOWTANK_PROGRAMS if that is set, and otherwise the directory of the running executable. If the binaries are not next
// to the executable, Dir builds them from the source tree, once per process.
var Dir = sync.OnceValues(func() (string, error) {
	if dir := os.Getenv(DirVariable); dir != "" {
		if !hasAllPrograms(dir) {
			return "", fmt.Errorf("%s=%s: %s are not all there", DirVariable, dir, strings.Join(Names, ", "))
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

// build compiles the binaries from the module at source into a temporary directory, and returns that directory.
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
