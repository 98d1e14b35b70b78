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

	"towtank/scenarios/lang"
	"towtank/scenarios/spec/backend"
)

// The real backends take long to compile and link, so they are included only with the build tag towtank_real. If a
// backend other than the simulator is requested, init rebuilds this test binary with the tag, and executes it.
func init() {
	if backend.Requested() == "" || isSlowMachine() {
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

// execWithRealBackends rebuilds this test binary with the real backends, and replaces the current process with it. It
// returns only on failure.
func execWithRealBackends() error {
	test, err := buildWithRealBackends()
	if err != nil {
		return err
	}
	defer test.Close()
	// Drop the test log flag, so that go test does not cache the result. The cache would miss changes to the real
	// backends.
	args := slices.DeleteFunc(slices.Clone(os.Args), func(arg string) bool {
		return strings.HasPrefix(arg, "-test.testlogfile=")
	})
	return syscall.Exec(fmt.Sprintf("/proc/self/fd/%d", test.Fd()), args, os.Environ())
}

// buildWithRealBackends compiles the tests of the current directory with the tag towtank_real. It returns the binary as
// an open file that is already unlinked.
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

// buildFlags returns the flags that this test was built with, such as -race, plus the tag towtank_real.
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
