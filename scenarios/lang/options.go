package lang

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"towtank/agent/config"
	agentsettings "towtank/agent/config/settings"
)

// Options are the settings of the cluster and its agents.
type Options struct {
	config.Settings

	// IP is v4, v6 or dual.
	IP string
	// OnLink lists networks, in addition to the node subnet, that all machines treat as directly connected.
	OnLink []netip.Prefix
	// PodCIDRSize is the length of the nodes' IPv4 Pod networks, 24 to 30.
	PodCIDRSize int
	// NICs is the number of network cards per node, 1 or 2. The second card, eth1, is down until a Network step
	// connects it.
	NICs int
	// Functions is the number of SR-IOV virtual functions on an additional card of each node.
	Functions int
	// NodePorts are the first and the last node port that a Service may ask for; zero: 30000 to 32767.
	NodePorts [2]uint16
	// OpenVSwitch is the oldest OVS version that the file runs on, such as 3.3, or "" for any. The simulator has the
	// features of the newest version.
	OpenVSwitch string
	// Dirty starts every node with routes, rules, devices and a firewall that other software has left.
	Dirty bool
	// Datapath is kernel or userspace, or "" on a backend that has only the userspace datapath.
	Datapath string
	// Thresholds lowers the sizes at which agents switch to another strategy, so that small scenarios can reach them.
	Thresholds config.Thresholds
}

// DefaultOptions returns the options of a file that sets none.
func DefaultOptions() Options {
	return Options{Settings: agentsettings.TankDefaults(), IP: "v4", PodCIDRSize: 24, NICs: 1}
}

// needsKernel reports whether the userspace datapath of the backend cannot stand in for the kernel's.
func (o Options) needsKernel(backend string) bool {
	return o.Encrypts() && fixedDatapaths[backend] == Userspace
}

// IPv4 reports whether the cluster has IPv4.
func (o Options) IPv4() bool { return o.IP != "v6" }

// IPv6 reports whether the cluster has IPv6.
func (o Options) IPv6() bool { return o.IP != "v4" }

// parts returns a parser and printer (a part) for each cluster option: first for the agents' settings, and then for
// the options that describe the cluster. Each part reads and writes its field in o.
func (o *Options) parts() []part {
	return append(o.settingParts(),
		choice("ip", &o.IP, "v4", "v6", "dual"),
		networks("onLink", "CIDR,…", &o.OnLink),
		number("podCIDRSize", &o.PodCIDRSize, 24, 30),
		field("nodePortRange", "30000-32767", &o.NodePorts, parsePortRange,
			func(r [2]uint16) string { return fmt.Sprintf("%d-%d", r[0], r[1]) }),
		number("nics", &o.NICs, 1, 2),
		number("functions", &o.Functions, 0, 7),
		boolChoice("dirty", &o.Dirty, true, "true", "false"),
		choice("datapath", &o.Datapath, Kernel, Userspace),
		thresholds(&o.Thresholds),
		field("openvswitch", "3.3", &o.OpenVSwitch, parseVersion, identity),
	)
}

// parsePortRange parses a range of ports written as FIRST-LAST, such as 30000-32767.
func parsePortRange(w string) ([2]uint16, error) {
	a, b, _ := strings.Cut(w, "-")
	first, err := parsePort(a)
	if last, lastErr := parsePort(b); err == nil && lastErr == nil && first <= last {
		return [2]uint16{first, last}, nil
	}
	return [2]uint16{}, fmt.Errorf("found %q, allowed: FIRST-LAST, such as 30000-32767", w)
}

// parseVersion returns w if it is a version of the form MAJOR.MINOR, and otherwise an error.
func parseVersion(w string) (string, error) {
	major, minor, _ := strings.Cut(w, ".")
	_, err := strconv.ParseUint(major, 10, 8)
	if _, minorErr := strconv.ParseUint(minor, 10, 8); err != nil || minorErr != nil {
		return "", fmt.Errorf("found %q, allowed: MAJOR.MINOR, such as 3.3", w)
	}
	return w, nil
}

// set parses the value of one KEY=VALUE setting, and stores it in the matching field of o.
func (o *Options) set(s Setting) error {
	parts := o.parts()
	i := slices.IndexFunc(parts, func(p part) bool { return p.name == s.Key })
	if i < 0 {
		return unknownOption(s.Key, s.Key, parts)
	}
	return parts[i].read("=", s.Value)
}

// Option is the step that sets options of the cluster and its agents.
type Option struct{ Settings []Setting }

// Setting is one KEY=VALUE pair of an option step, such as ip=dual. The type Options describes what can be set.
type Setting = KeyValue

func (s Option) String() string { return text(s) }

func (s Option) syntax(x *syntax) Step {
	options := new(Options).parts()
	x.command("option", "sets cluster options, before nodes: "+optionsUsage(options))
	x.options(settings("KEY=VALUE…", &s.Settings, options)...)
	x.require(len(s.Settings) > 0, "KEY=VALUE")
	return s
}
