package ovsdummy

import (
	"fmt"
	"net/netip"

	"towtank/e2e/machine/vswitchd"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	simovs "towtank/sim/ovs"
)

// Run runs a scenario file like runner.Run, but with a real Open vSwitch as the switch of each node. It skips the
// file if the file requires a newer Open vSwitch than the installed one.
func Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	why, err := vswitchd.TooOld(f.Options("ovsdummy"))
	if err != nil {
		return runner.End{File: f.Name, Backend: "ovsdummy", Outcome: runner.Fail}, fmt.Errorf("%w: %w",
			runner.ErrTank, err)
	}
	if why != "" {
		end := runner.End{File: f.Name, Backend: "ovsdummy", Seed: opts.Seed, Outcome: runner.Skip, Why: why}
		obs.End(end)
		return end, nil
	}
	var all []*Switch
	defer func() {
		for _, s := range all {
			s.Close()
		}
	}()
	opts.Backend = "ovsdummy"
	opts.NewSwitch = func(node string, c simovs.Config) (sim.Switch, error) {
		s, err := New(node, c)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
		return s, nil
	}
	version, err := vswitchd.Version()
	if err != nil {
		return runner.End{File: f.Name, Backend: "ovsdummy", Outcome: runner.Fail}, fmt.Errorf("%w: %w",
			runner.ErrTank, err)
	}
	limits := &sctpLimits{byAddresses: version.Before(3, 2), last: map[[2]netip.Addr]association{}}
	hook := opts.Hook
	opts.Hook = func(w *sim.World) {
		limits.api = w.Kube
		if hook != nil {
			hook(w)
		}
	}
	opts.Cannot = limits.whySkipFlow
	return runner.Run(f, opts, obs)
}
