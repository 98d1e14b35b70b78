//go:build linux

// Package suites lets the Ginkgo suites run on a backend other than the simulator. A suite calls Use to select it.
package suites

import (
	"fmt"
	"os"

	"towtank/datapath/modes"
	"towtank/e2e/netns"
	"towtank/e2e/ovsdummy"
	"towtank/scenarios/spec/backend"
)

// Use selects the backend for the tests of this process from the environment variable TOWTANK_BACKEND: sim (the
// default), ovsdummy, netns or kernel. The backend "kernel" needs a test virtual machine, such as the one that "make
// suites BACKEND=kernel" starts. Use exits the process if the backend is unknown, or if "kernel" is requested outside
// such a machine.
func Use() {
	switch b := backend.Requested(); b {
	case "":
	case "ovsdummy":
		backend.Run = ovsdummy.Run
	case "netns":
		backend.Run = netns.Run
	case "kernel":
		if os.Getenv("TOWTANK_DATAPATH") != modes.KernelDatapath { // a guest sets it
			fmt.Fprintln(os.Stderr, "TOWTANK_BACKEND: kernel needs a guest: run make suites BACKEND=kernel, "+
				"or go test -exec with the program e2e/guest/exec")
			os.Exit(2)
		}
		backend.Run = netns.Run
	default:
		fmt.Fprintf(os.Stderr, "TOWTANK_BACKEND: found %q, allowed: sim, ovsdummy, netns, kernel\n", b)
		os.Exit(2)
	}
}
