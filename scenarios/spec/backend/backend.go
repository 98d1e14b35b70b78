// Package backend selects where the scenarios of a test process run: in the simulator, or on another backend such as
// netns. Use of package towtank/e2e/suites sets Run.
package backend

import (
	"fmt"
	"os"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// Run is the function that runs a scenario file on the selected backend. If Run is nil, scenarios run in the simulator.
var Run func(*lang.File, runner.Options, runner.Observer) (runner.End, error)

// Variable is the environment variable that selects a backend.
const Variable = "TOWTANK_BACKEND"

// Requested returns the name of the backend that the environment variable TOWTANK_BACKEND selects, or "" for the
// simulator.
func Requested() string {
	if name := os.Getenv(Variable); name != "sim" {
		return name
	}
	return ""
}

// Check returns an error if a test would run in the simulator although TOWTANK_BACKEND selects another backend.
func Check() error {
	if Requested() == "" || Run != nil {
		return nil
	}
	return fmt.Errorf("%s is %q, but the test would run in the simulator: call Use of package towtank/e2e/suites "+
		"first, or unset the variable", Variable, Requested())
}

// LacksKernelDatapath reports whether the requested backend has only the userspace datapath of Open vSwitch.
func LacksKernelDatapath() bool { return Requested() == "netns" || Requested() == "ovsdummy" }
