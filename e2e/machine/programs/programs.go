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

	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
)

// Names lists the file names of the Towtank binaries that tests on real nodes run.
var Names = []string{"towtank-agent", "towtank-agent-faults", "towtank-controller", "towtank-cni", "towtank-peer"}

// DirVariable is the environment variable that names the directory of the binaries. It is for callers that are not
// installed in that directory, such as tests.
const DirVariable = "TOWTANK_PROGRAMS"

// Dir returns the directory that contains all binaries in Names. It is the first of these:
//   - the directory in the environment variable TOWTANK_PROGRAMS;
//   - the directory of the running executable;
//   - a temporary directory, into which Dir builds the Towtank that the current Go module uses, once per process;
//   - a directory in the PATH. This comes last, because it may have another version.
var Dir = sync.OnceValues(find)

func find() (string, error) {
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
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "towtank").Output()
	if source := strings.TrimSpace(string(out)); err == nil && source != "" {
		return build(source)
	}
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		if filepath.IsAbs(dir) && hasAllPrograms(dir) {
			return dir, nil
		}
	}
	return "", fmt.Errorf("%s are not all beside %s or in one directory of the PATH, and cannot be built here. "+
		"Run in a module that requires towtank, with go in the PATH; or run make build in a checkout, and set %s to "+
		"its directory bin", strings.Join(Names, ", "), self, DirVariable)
}

// build compiles the binaries from the module at source into a temporary directory, and returns that directory.
func build(source string) (string, error) {
	to, err := marker.MkdirTemp(cleanup.Prefix(os.Getpid()))
	if err != nil {
		return "", err
	}
	if _, err := cleanup.OnSignal(func() { os.RemoveAll(to) }); err != nil {
		return "", errors.Join(err, os.RemoveAll(to))
	}
	build := exec.Command("go", "build", "-buildvcs=false", "-o", to)
	for _, name := range Names {
		build.Args = append(build.Args, "./cmd/"+name)
	}
	// Towtank must be the main module, because a user's go.sum lacks the dependencies of the binaries.
	build.Dir = source
	build.Env = append(build.Environ(), "GOWORK=off")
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
