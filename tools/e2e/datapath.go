//go:build linux

package main

import (
	"context"
	"slices"
)

// datapath selects the Open vSwitch datapath, userspace or kernel, that a test's nodes use.
type datapath struct {
	// backend is the name by which scenarios and suites refer to nodes with this datapath.
	backend string
	env     []string
}

var (
	userspaceDatapath = datapath{backend: "netns"}
	kernelDatapath    = datapath{backend: "kernel", env: []string{"TOWTANK_DATAPATH=system"}}
)

// withEnv returns d with the extra environment variables in env.
func (d datapath) withEnv(env []string) datapath {
	d.env = slices.Concat(d.env, env)
	return d
}

// withKernelFallback returns a function that runs a test on the userspace datapath. If the test is skipped there, the
// function runs the test again on the kernel datapath, provided that this machine has one.
func (f *finder) withKernelFallback(run func(context.Context, datapath) outcome) runFunc {
	return func(ctx context.Context, env []string) outcome {
		first := run(ctx, userspaceDatapath.withEnv(env))
		if first.verdict != skipped || !f.hasKernelDatapath {
			return first
		}
		second := run(ctx, kernelDatapath.withEnv(env))
		second.cpu += first.cpu
		second.onKernel = second.verdict != skipped
		if second.verdict == failed {
			second.reason += "The test ran on the kernel datapath. To repeat it, set TOWTANK_DATAPATH=system.\n"
		}
		return second
	}
}
