package inputs

import (
	"cmp"
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
)

// This package does not import kustomize. Kustomize imports Go's package plugin, which more than doubles the time to
// link a program, so users of package tank can leave it out. A program that imports internal/try/kustomize is its
// own renderer. Any other program builds a renderer with the go command when it first meets a kustomization.

// Kustomize is the part of the kustomize library that this package needs to render a kustomization.
type Kustomize interface {
	// Build renders the kustomization in dir. With an error, isMistake reports whether kubectl kustomize would fail
	// too.
	Build(dir string, files Files) (yaml []byte, isMistake bool, err error)
	// Parses reports whether kustomize can parse the text of a file.
	Parses(data []byte) bool
}

// Files provides the file contents that kustomize reads, which may differ from the contents on disk.
type Files interface {
	ReadFile(path string) ([]byte, error)
	// IsVirtual reports whether path exists only for ReadFile, and not on disk.
	IsVirtual(path string) bool
}

// linked is the kustomize library that was registered with Link. It is nil if this program was built without kustomize.
var linked Kustomize

// Link registers the kustomize library k, and must be called from an init function. The program can then render a
// kustomization by starting its own executable as a child process. In that child process, Link renders the
// kustomization and exits instead of returning.
func Link(k Kustomize) {
	linked = k
	if dir := os.Getenv(rendererVariable); dir != "" {
		r := &renderer{read: map[string]bool{}, inflated: map[string][]byte{}, parent: gob.NewEncoder(os.Stdout),
			replies: make(chan chartReply)}
		r.run(dir)
	}
}

// rendererPackage is the import path of a command that renders a kustomization. Programs that are built without
// kustomize start this command with go run.
const rendererPackage = "towtank/internal/try/kustomize/renderer"

// These are captured at startup, because tests change the working directory and the environment.
var (
	startDir, _ = os.Getwd()
	startEnv    = os.Environ()
	goProgram   = exec.Command("go").Path
)

func rendererCommand() (*exec.Cmd, error) {
	if linked != nil {
		self, err := os.Executable()
		return exec.Command(self), err
	}
	dir, err := moduleDir()
	if err != nil {
		return nil, fmt.Errorf("rendering a kustomization needs the go command and the test's module, or a test that "+
			"is built without -tags towtank_no_kustomize: %w", err)
	}
	return goCommand(dir, "run", "-tags", "kustomize_disable_go_plugin_support", rendererPackage), nil
}

// moduleDir returns a directory from which the go command can find rendererPackage. It tries the initial working
// directory, and then the directory of this source file.
var moduleDir = sync.OnceValues(func() (string, error) {
	dirs := []string{startDir}
	if _, file, _, _ := runtime.Caller(0); filepath.IsAbs(file) {
		dirs = append(dirs, filepath.Dir(file))
	}
	var errs []error
	for _, dir := range dirs {
		out, err := goCommand(dir, "list", rendererPackage).CombinedOutput()
		if err == nil {
			return dir, nil
		}
		errs = append(errs, fmt.Errorf("in %s: %s", dir, cmp.Or(strings.TrimSpace(string(out)), err.Error())))
	}
	return "", errors.Join(errs...)
})

func goCommand(dir string, args ...string) *exec.Cmd {
	c := exec.Command(goProgram, args...)
	c.Dir = dir
	c.Env = append([]string{}, startEnv...)
	return c
}
