// Package slowmachine runs what real nodes would run, in a simulator that plays a slow machine. A scenario or spec that
// fails there depends on the machine's speed, and will fail on real nodes sooner or later.
package slowmachine

import (
	"cmp"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// Slowdown is how many times slower the machine is. A Pod or an agent then needs about five seconds to start.
const Slowdown = 50

// Run is like runner.Run. It runs the lines that are meant for opts.Backend, by default netns. It checks no
// invariants, because the simulator's invariants have time limits that do not apply on real nodes.
func Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	opts.Backend = cmp.Or(opts.Backend, "netns")
	opts.Slowdown = Slowdown
	opts.NoInvariants = true
	return runner.Run(f, opts, obs)
}
