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

	"towtank/e2e/vswitchd"
	"towtank/internal/real/prereq"
	"towtank/internal/real/pressure"
	"towtank/scenarios"
	"towtank/scenarios/check"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/packet"
)

// Settings change which files the backend runs.
type Settings struct {
	// MaxAdvance is how much time all the advance steps of a file may take together, because real nodes sleep. 0 stands
	// for a minute, and for 30 minutes in an emulated guest, which skips idle time.
	MaxAdvance time.Duration
}

func (s Settings) maxAdvance(p platform) time.Duration {
	if p.backend == "kernel" {
		return cmp.Or(s.MaxAdvance, 30*time.Minute)
	}
	return cmp.Or(s.MaxAdvance, time.Minute)
}

// supportedOptions are the scenario options that real nodes implement. A file that sets any other option is skipped, so
// a new option is never ignored.
var supportedOptions = []string{
	"auditEvery", "clusterCIDRs", "datapath", "dirty", "encryption", "exceptCIDRs", "failback", "flowLog", "functions",
	"ip", "loadBalancerMode", "maxEgressIPsPerNode", "memberRejoin", "memberTimeout", "membership", "minDomainTTL",
	"networkPolicy", "nics", "nodePortAddresses", "nodePortRange", "openvswitch", "podCIDRSize", "proxyAll",
	"proxyLoadBalancerIPs", "resolveNames", "resolvers", "serviceCIDR", "skipServices", "strictEgress", "thresholds",
	"traffic", "tunnel", "leaveOnStop", "tuneConntrack", "defaults", "hostRulesFirst", "fastPath", "untrackedGossip",
}

var (
	swept sync.Once
	gate  pressure.Gate // of the files of this process
)

// Run runs a file as scenarios.Run does, on real nodes.
func Run(f *lang.File, opts scenarios.Options, obs scenarios.Observer) (scenarios.End, error) {
	return Settings{}.Run(f, opts, obs)
}

// Run is the function Run with these settings.
func (s Settings) Run(f *lang.File, opts scenarios.Options, obs scenarios.Observer) (scenarios.End, error) {
	swept.Do(sweep)
	opts.Backend = backend()
	opts.Cannot = cannot
	why, err := s.unable(f, thisPlatform())
	if err == nil && why == "" {
		why, err = vswitchd.TooOld(f.Options(opts.Backend))
	}
	if err != nil {
		return scenarios.End{File: f.Name, Backend: opts.Backend, Outcome: scenarios.Fail},
			fmt.Errorf("%w: %w", scenarios.ErrCall, err)
	}
	if why != "" {
		end := scenarios.End{File: f.Name, Backend: opts.Backend, Seed: opts.Seed, Outcome: scenarios.Skip, Why: why}
		obs.End(end)
		return end, nil
	}
	p, err := ourPrograms()
	if err != nil {
		return scenarios.End{File: f.Name, Backend: opts.Backend, Outcome: scenarios.Fail},
			fmt.Errorf("%w: %w", scenarios.ErrTank, err)
	}
	if opts.Live == nil { // a Go test may hold several clusters open, and would wait for itself
		defer gate.Admit()()
	}
	var c *cluster
	opts.NewTank = func(o lang.Options, _ func([]check.Result)) (t scenarios.Tank, err error) {
		if c, err = newCluster(o, p); err == nil {
			c.lot = int(crc32.ChecksumIEEE([]byte(f.Name))>>1) + int(opts.Seed%64)
			c.invariants = cmp.Or(opts.Judge, c.invariants)
		}
		return c, err
	}
	defer func() {
		if c != nil {
			c.close()
		}
	}()
	return scenarios.Run(f, opts, obs)
}

// backend is the name of this backend in scenarios and results.
func backend() string {
	if onKernel() {
		return "kernel"
	}
	return "netns"
}

// cannot says why traffic to an address cannot be made.
func cannot(_ lang.Address, f scenarios.Flow) string {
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

// maxSegment is the most that a TCP packet has that is sent in one, in bytes.
const maxSegment = 1430

// Unable says why a file cannot run on real nodes, "" if it can.
func Unable(f *lang.File) (string, error) { return Settings{}.unable(f, thisPlatform()) }

func (s Settings) unable(f *lang.File, p platform) (string, error) {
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
				if !slices.Contains(supportedOptions, setting.Key) {
					why = fmt.Sprintf("real nodes do not have the option %s", setting.Key)
				}
			}
			why = cmp.Or(why, p.lacksWireGuard(f.Options(p.backend).Encryption))
		case lang.Network:
			why = p.lacks(prereq.VLAN)
		case lang.Encryption:
			why = p.lacksWireGuard(step.Mode)
		case lang.Advance:
			if advance += step.Duration; advance > s.maxAdvance(p) {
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

// needsRouter says why a real node cannot have one of these addresses, or returns "".
func needsRouter(ips []netip.Addr) string {
	if i := slices.IndexFunc(ips, func(a netip.Addr) bool { return !sim.InFirstSubnet(a) }); i >= 0 {
		return fmt.Sprintf("%s is in another subnet, and real nodes have no router", ips[i])
	}
	return ""
}
