package cli

import (
	"cmp"
	"maps"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"towtank/datapath/modes"
	"towtank/e2e/guest"
	"towtank/e2e/incluster"
	"towtank/e2e/machine/vswitchd"
	"towtank/e2e/netns"
	"towtank/e2e/ovsdummy"
	"towtank/sim"
)

// The backends with real Open vSwitch need Linux.
func init() {
	maps.Copy(backends, map[string]backend{
		"ovsdummy": {run: muteOnSignal(ovsdummy.Run), checkAvailable: vswitchd.Available},
		"netns":    netnsBackend(netns.Settings{}),
		"cluster":  clusterBackend(incluster.Settings{}),
		"kernel":   kernelBackend(&guest.Backend{System: guest.Default, Log: os.Stderr}),
	})
}

// netnsBackend returns the backend whose nodes are network namespaces.
func netnsBackend(s netns.Settings) backend {
	return backend{run: muteOnSignal(s.Run), checkAvailable: checkNetnsAvailable}
}

// kernelBackend returns the backend that runs scenarios on the kernel datapath, inside virtual machines.
func kernelBackend(b *guest.Backend) backend {
	return backend{run: muteOnSignal(b.Run), checkAvailable: b.Prepare}
}

// clusterBackend returns the backend that runs scenarios in a real Kubernetes cluster.
func clusterBackend(s incluster.Settings) backend {
	return backend{run: muteOnSignal(s.Run), checkAvailable: s.Available}
}

// checkNetnsAvailable returns an error if the netns backend cannot run here, for example because system tools or
// Towtank's own programs are missing.
func checkNetnsAvailable() error {
	if err := netns.Available(); err != nil {
		return err
	}
	return netns.Programs()
}

// backendOptions holds the backend-specific flags of towtank run, such as --kubeconfig for the cluster backend.
type backendOptions struct {
	cluster incluster.Settings
	system  guest.System
	netns   netns.Settings
}

func (o *backendOptions) flags(f *pflag.FlagSet) {
	f.StringVar(&o.cluster.Kubeconfig, "kubeconfig", "", "kubeconfig `file` for --backend cluster (default: kubectl's)")
	f.StringVar(&o.cluster.Image, "image", "", "`image` of the Pods for --backend cluster (default: the agents')")
	f.StringVar(&o.cluster.Free, "free-addresses", "",
		"range `FIRST-LAST` of unused addresses in the nodes' network, for Egresses with --backend cluster")
	f.DurationVar(&o.netns.MaxAdvance, "max-advance", 0,
		"skip files whose advance steps take longer than this `time` in total, with --backend netns (default 1m)")
	f.StringVar(&o.system.Linux, "linux", "", "the `version` of Linux for --backend kernel: "+
		choices(guest.LinuxVersions(), guest.Default.Linux))
	f.StringVar(&o.system.OpenVSwitch, "openvswitch", "", "the `version` of Open vSwitch for --backend kernel: "+
		choices(guest.OpenVSwitchVersions(), guest.Default.OpenVSwitch))
}

// choices formats the allowed values of a flag and its default for the help text.
func choices(all []string, usual string) string {
	return strings.Join(all, ", ") + " (default " + usual + ")"
}

// backend returns the named backend, configured with the flags in o, and a function that releases the backend's
// resources. It returns an error if a flag for a different backend is set.
func (o *backendOptions) backend(t *terminal, name string) (b backend, closeBackend func(), err error) {
	switch s := o.system; {
	case name != "cluster" && o.cluster != (incluster.Settings{}):
		return b, nil, invalidf("--kubeconfig, --image and --free-addresses are for --backend cluster, found %s", name)
	case name != "kernel" && s != (guest.System{}):
		return b, nil, invalidf("--linux and --openvswitch are for --backend kernel, found %s", name)
	case name != "netns" && o.netns != (netns.Settings{}):
		return b, nil, invalidf("--max-advance is for --backend netns, found %s", name)
	case o.netns.MaxAdvance < 0:
		return b, nil, invalidf("--max-advance: found %s, allowed: a positive time, such as 10m", o.netns.MaxAdvance)
	case name == "netns":
		return netnsBackend(o.netns), func() {}, nil
	case name == "cluster":
		return clusterBackend(o.cluster), func() {}, nil
	case name == "kernel":
		s.Linux, s.OpenVSwitch = cmp.Or(s.Linux, guest.Default.Linux), cmp.Or(s.OpenVSwitch, guest.Default.OpenVSwitch)
		if err := s.Check(); err != nil {
			return b, nil, invalidf("%v", err)
		}
		guests := &guest.Backend{System: s, Log: t.err}
		return kernelBackend(guests), guests.Close, nil
	}
	return backends[name], func() {}, nil
}

// matchInstalledOVS makes the simulator handle source port collisions like the Open vSwitch version on this machine;
// see datapath.Features.KeepsPorts. It does nothing if the simulator models the kernel datapath, or if the version
// cannot be determined.
func matchInstalledOVS(w *sim.World) {
	if v, err := vswitchd.Version(); err == nil && w.Options().Datapath != modes.KernelDatapath {
		w.KeepPorts(v.KeepsPorts())
	}
}

// hiddenCommands returns the commands that the help omits. The only one is towtank guest, which the kernel backend runs
// inside its virtual machines.
func hiddenCommands(t *terminal) []*cobra.Command {
	return []*cobra.Command{{
		Use: guest.Command, Hidden: true, Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return guest.Serve(t.in, t.out, netns.Run) },
	}}
}
