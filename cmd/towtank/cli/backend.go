package cli

import (
	"fmt"
	"strings"

	"towtank/lib/cleanup"
	"towtank/lib/spelling"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// runFunc runs one scenario file, and reports the result of each step to the given Observer.
type runFunc = func(*lang.File, runner.Options, runner.Observer) (runner.End, error)

// backend is an environment in which scenarios run, such as the simulator or network namespaces.
type backend struct {
	// run runs one file. It is nil if this build does not include the backend.
	run runFunc
	// checkAvailable returns an error if the backend cannot run on this machine. A nil function means that it always
	// can.
	checkAvailable func() error
}

// backends maps each value of the flag --backend to its implementation. backend_linux.go adds the backends that need
// Linux.
var backends = map[string]backend{"sim": {run: runner.Run}}

// inRealTime reports whether the named backend runs real nodes on the wall clock, instead of using the simulator's
// virtual clock.
func inRealTime(backend string) bool { return backend != "sim" && backend != "ovsdummy" }

// muteOnSignal wraps a backend's run function so that no more results are reported once a signal is terminating the
// process. Steps that fail at that point fail only because the backend is being torn down.
func muteOnSignal(run runFunc) runFunc {
	return func(f *lang.File, o runner.Options, obs runner.Observer) (runner.End, error) {
		defer signalAwareObserver{}.exitIfSignalled()
		return run(f, o, signalAwareObserver{obs})
	}
}

// signalAwareObserver forwards results to another observer until a signal starts to terminate the process.
type signalAwareObserver struct{ runner.Observer }

// exitIfSignalled does nothing unless a signal is terminating the process. In that case it runs the registered cleanup
// functions, and never returns.
func (signalAwareObserver) exitIfSignalled() {
	if cleanup.Ending() != nil {
		cleanup.Run()
	}
}

func (u signalAwareObserver) Step(s runner.Step) {
	u.exitIfSignalled()
	u.Observer.Step(s)
}

func (u signalAwareObserver) Stopped(s runner.Step) {
	u.exitIfSignalled()
	u.Observer.Stopped(s)
}

func (u signalAwareObserver) Invariant(i runner.Invariant) {
	u.exitIfSignalled()
	u.Observer.Invariant(i)
}

func (u signalAwareObserver) End(e runner.End) {
	u.exitIfSignalled()
	u.Observer.End(e)
}

// lookupBackend returns the backend with the given name, or an error if it is unknown or cannot run on this machine.
func lookupBackend(name string) (backend, error) { return checkBackend(name, backends[name]) }

// checkBackend checks that backend b, which has the given name, can be used. It returns an error if the name is
// unknown, if this build lacks the backend, or if the backend cannot run on this machine. It always returns b
// unchanged.
func checkBackend(name string, b backend) (backend, error) {
	_, ok := backends[name]
	known := false
	for _, n := range lang.Backends {
		known = known || n == name
	}
	switch {
	case !ok && !known:
		return b, invalidf("--backend: found %q, allowed: %s%s", name, strings.Join(lang.Backends, ", "),
			spelling.Hint(name, lang.Backends))
	case b.run == nil:
		return b, &exitError{exitUnavailable, fmt.Errorf("backend %s is not available in this build; sim is", name)}
	case b.checkAvailable != nil:
		if err := b.checkAvailable(); err != nil {
			return b, &exitError{exitUnavailable, fmt.Errorf("backend %s cannot run here: %w", name, err)}
		}
	}
	return b, nil
}

// checkDatapath returns an error if the value of --datapath is unknown, or if the backend does not support it.
func checkDatapath(backend, datapath string) error {
	switch {
	case datapath != "" && datapath != lang.Kernel && datapath != lang.Userspace:
		return invalidf("--datapath: found %q, allowed: %s, %s", datapath, lang.Kernel, lang.Userspace)
	case !lang.HasDatapath(backend, datapath):
		return invalidf("--datapath %s: the backend %s does not support it; sim supports both", datapath, backend)
	}
	return nil
}
