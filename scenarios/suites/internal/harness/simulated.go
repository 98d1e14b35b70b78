//go:build !towtank_real

package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"

	"towtank/internal/backend"
	"towtank/scenarios/lang"
)

// The real backends take long to compile and link, so only a test with the tag towtank_real has them. If another
// backend than the simulator is requested, this test replaces itself with such a one.
func init() {
	if backend.Requested() == "" {
		return
	}
	if !slices.Contains(lang.Backends, backend.Requested()) {
		fmt.Fprintf(os.Stderr, "%s: found %q, allowed: sim, ovsdummy, netns, kernel\n", backend.Variable,
			backend.Requested())
		os.Exit(2)
	}
	fmt.Fprintln(os.Stderr, "Building this test again with the real backends; -tags towtank_real saves that.")
	err := execWithRealBackends()
	fmt.Fprintf(os.Stderr, "%s=%s needs a test that is built with -tags towtank_real: %v\n", backend.Variable,
		backend.Requested(), err)
	os.Exit(2)
}

// execWithRealBackends returns only if it fails.
func execWithRealBackends() error {
	test, err := buildWithRealBackends()
	if err != nil {
		return err
	}
	defer test.Close()
	// Without this log, go test does not cache the result. It would not notice a change in the real backends.
	args := slices.DeleteFunc(slices.Clone(os.Args), func(arg string) bool {
		return strings.HasPrefix(arg, "-test.testlogfile=")
	})
	return syscall.Exec(fmt.Sprintf("/proc/self/fd/%d", test.Fd()), args, os.Environ())
}

// buildWithRealBackends returns the test of the current directory as an open file that is already deleted.
func buildWithRealBackends() (*os.File, error) {
	dir, err := os.MkdirTemp("", "towtank-suite-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "suite.test")
	build := exec.Command("go", "test", "-c", "-vet=off", "-o", path)
	build.Args = append(build.Args, buildFlags()...)
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w\n%s", err, out)
	}
	return os.Open(path)
}

// buildFlags returns the flags that this test was built with, such as -race, and the tag.
func buildFlags() (flags []string) {
	tags := "towtank_real"
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			switch s.Key {
			case "-tags":
				tags += "," + s.Value
			case "-race", "-asan", "-msan", "-cover", "-gcflags", "-trimpath":
				flags = append(flags, s.Key+"="+s.Value)
			}
		}
	}
	return append(flags, "-tags="+tags)
}
