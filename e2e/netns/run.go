//go:build linux

package netns

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"sync"
	"time"

	agentsettings "towtank/agent/config/settings"
	"towtank/e2e/machine/prereq"
	"towtank/e2e/machine/pressure"
	"towtank/e2e/machine/vswitchd"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/packet"
)

// Settings controls which scenario files are run on real nodes, and which are skipped.
type Settings struct {
	// MaxAdvance limits the total duration of a file's advance steps, because real nodes have to sleep through them. A
	// file above the limit is skipped. 0 means one minute, or 30 minutes on the kernel datapath, whose emulated guests
	// skip idle time.
	MaxAdvance time.Duration
}

func (s Settings) maxAdvance(p platform) time.Duration {
	if p.backend == "kernel" {
		return cmp.Or(s.MaxAdvance, 30*time.Minute)
	}
	return cmp.Or(s.MaxAdvance, time.Minute)
}

// supportedOptions are the scenario options that real nodes implement, besides the agents' settings. A file that sets
// any other option is skipped, so a new option is never ignored.
var supportedOptions = []string{
	"datapath", "dirty", "functions", "ip", "nics", "nodePortRange", "openvswitch", "podCIDRSize", "thresholds",
}

var (
	sweepOnce sync.Once
	gate      pressure.Gate // limits how many files this process runs at once
)

// Run runs a scenario file on real nodes with the default Settings, as runner.Run does in the simulator.
func Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	return Settings{}.Run(f, opts, obs)
}

// Run runs a scenario file on real nodes. It skips a file that needs something which real nodes lack.
func (s Settings) Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	sweepOnce.Do(sweep)
	opts.Backend = backend()
	opts.Cannot = unsupportedFlow
	why, err := s.skipReason(f, thisPlatform())
	if err == nil && why == "" {
		why, err = vswitchd.TooOld(f.Options(opts.Backend))
	}
	if err != nil {
		return runner.End{File: f.Name, Backend: opts.Backend, Outcome: runner.Fail},
			fmt.Errorf("%w: %w", runner.ErrCall, err)
	}
	if why != "" {
		end := runner.End{File: f.Name, Backend: opts.Backend, Seed: opts.Seed, Outcome: runner.Skip, Why: why}
		obs.End(end)
		return end, nil
	}
	p, err := ourPrograms()
	if err != nil {
		return runner.End{File: f.Name, Backend: opts.Backend, Outcome: runner.Fail},
			fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	if opts.Live == nil { // a Go test may hold several clusters open, and would wait for itself
		defer gate.Admit()()
	}
	var c *cluster
	opts.NewTank = func(o lang.Options, _ func([]invariant.Result)) (t runner.Tank, err error) {
		if c, err = newCluster(o, p); err == nil {
			c.restartSeed = int(crc32.ChecksumIEEE([]byte(f.Name))>>1) + int(opts.Seed%64)
			c.invariants = cmp.Or(opts.Judge, c.invariants)
		}
		return c, err
	}
	defer func() {
		if c != nil {
			c.close()
		}
	}()
	return runner.Run(f, opts, obs)
}

// backend returns the name by which scenarios and results refer to this backend: "kernel" with the kernel datapath, and
// "netns" with the userspace datapath.
func backend() string {
	if onKernel() {
		return "kernel"
	}
	return "netns"
}

// unsupportedFlow returns the reason why real nodes cannot send the traffic that f describes, or "" if they can.
func unsupportedFlow(_ lang.Address, f runner.Flow) string {
	switch {
	case f.Proto == packet.ProtoSCTP && !onKernel():
		return "the kernel has no SCTP, and Open vSwitch's userspace datapath does not translate its ports"
	case f.Bind.IsValid():
		return "clients here bind to no address"
	case f.Proto == packet.ProtoTCP && f.Size > maxSegment:
		return "TCP cuts to the size of its segments"
	}
	return ""
}

// maxSegment is the largest size, in bytes, of a TCP test request that is still sent as a single segment.
const maxSegment = 1430

// Unable returns the reason why a file cannot run on real nodes with the default Settings, or "" if it can.
func Unable(f *lang.File) (string, error) { return Settings{}.skipReason(f, thisPlatform()) }

// UnableOn is like Unable for the given backend, "netns" or "kernel", on a machine whose kernel has all features.
func (s Settings) UnableOn(backend string, f *lang.File) (string, error) {
	return s.skipReason(f, platform{backend: backend, has: func(prereq.Feature) bool { return true }})
}

func (s Settings) skipReason(f *lang.File, p platform) (string, error) {
	list, err := f.Expand()
	if err != nil {
		return "", err
	}
	var advance time.Duration
	for i := range list {
		in := &list[i]
		if !in.RunsOn(p.backend) {
			continue
		}
		why := steps.Cannot(in.Step)
		switch step := in.Step.(type) {
		case lang.Option:
			for _, setting := range step.Settings {
				if agentsettings.Lookup(setting.Key) == nil && !slices.Contains(supportedOptions, setting.Key) {
					why = fmt.Sprintf("real nodes do not have the option %s", setting.Key)
				}
			}
			why = cmp.Or(why, p.missingWireGuard(f.Options(p.backend).Encryption))
		case lang.Network:
			if step.VLAN != 0 {
				why = p.missingFeature(prereq.VLAN)
			}
		case lang.Encryption:
			why = p.missingWireGuard(step.Mode)
		case lang.Advance:
			advance += step.Duration
			if advance > s.maxAdvance(p) {
				why = fmt.Sprintf("more than %s pass in all advances of the file together, and real nodes sleep "+
					"(--max-advance)", s.maxAdvance(p))
			}
		case lang.NodeUp:
			why = needsRouter(step.IPs)
		case lang.NodeJoin:
			why = needsRouter(step.IPs)
		case lang.NodeChange:
			why = needsRouter(step.IPs)
		}
		if why != "" {
			return fmt.Sprintf("line %d: %s", in.Line.Number, why), nil
		}
	}
	return "", nil
}

// needsRouter returns a reason to skip the scenario if any of the given node addresses is outside the nodes' subnet.
// Otherwise it returns "". Real nodes have no router between them.
func needsRouter(ips []netip.Addr) string {
	if i := slices.IndexFunc(ips, func(a netip.Addr) bool { return !sim.InFirstSubnet(a) }); i >= 0 {
		return fmt.Sprintf("%s is in another subnet, and real nodes have no router", ips[i])
	}
	return ""
}
