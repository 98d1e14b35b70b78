package cli

import (
	"fmt"
	"strings"

	"towtank/e2e/cleanup"
	"towtank/internal/ground/spelling"
	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// runFunc runs one file and tells the observer of each step.
type runFunc = func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)

// backend is a place where scenarios can run.
type backend struct {
	// run runs one file; nil if this build does not have the backend.
	run runFunc
	// checkAvailable says why the backend cannot run on this machine, nil if it can.
	checkAvailable func() error
}

// backends are the backends by name. backend_linux.go adds the others.
var backends = map[string]backend{"sim": {run: scenarios.Run}}

// inRealTime reports whether a backend runs real nodes, and not the simulator with its virtual clock.
func inRealTime(backend string) bool { return backend != "sim" && backend != "ovsdummy" }

// muteOnSignal keeps a backend from reporting results once a signal ends the process. Steps then fail because
// everything is being taken down.
func muteOnSignal(run runFunc) runFunc {
	return func(f *lang.File, o scenarios.Options, obs scenarios.Observer) (scenarios.End, error) {
		defer signalAwareObserver{}.exitIfSignalled()
		return run(f, o, signalAwareObserver{obs})
	}
}

// signalAwareObserver passes results on until a signal ends the process.
type signalAwareObserver struct{ scenarios.Observer }

func (signalAwareObserver) exitIfSignalled() {
	if cleanup.Ending() != nil {
		cleanup.Run()
	}
}

func (u signalAwareObserver) Step(s scenarios.Step) {
	u.exitIfSignalled()
	u.Observer.Step(s)
}

func (u signalAwareObserver) Stopped(s scenarios.Step) {
	u.exitIfSignalled()
	if o, ok := u.Observer.(scenarios.Stopped); ok {
		o.Stopped(s)
	}
}

func (u signalAwareObserver) Invariant(i scenarios.Invariant) {
	u.exitIfSignalled()
	u.Observer.Invariant(i)
}

func (u signalAwareObserver) End(e scenarios.End) {
	u.exitIfSignalled()
	u.Observer.End(e)
}

// lookupBackend returns a backend that can run here.
func lookupBackend(name string) (backend, error) { return checkBackend(name, backends[name]) }

// checkBackend returns b, which has the name, if it can run here.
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

// checkDatapath refuses a --datapath that is none, or that the backend cannot give.
func checkDatapath(backend, datapath string) error {
	switch {
	case datapath != "" && datapath != lang.Kernel && datapath != lang.Userspace:
		return invalidf("--datapath: found %q, allowed: %s, %s", datapath, lang.Kernel, lang.Userspace)
	case !lang.HasDatapath(backend, datapath):
		return invalidf("--datapath %s: the backend %s does not support it; sim supports both", datapath, backend)
	}
	return nil
}
