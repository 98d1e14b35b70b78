//go:build linux

// Package prereq checks that the machine has the programs, CNI plugins and kernel features that tests on real nodes
// need. Start with MissingSoftware and MissingFeatures.
package prereq

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"towtank/e2e/machine/vswitchd"
)

// Missing is a requirement that the machine does not meet.
type Missing struct {
	// Description describes the requirement, and any error or version that the check found.
	Description string
	// Package is the Debian package that provides it, or "" if installing a package would not help.
	Package string
}

// Program is a program that must be in the PATH, and the Debian package that provides it.
type Program struct{ Name, Package string }

// NodePrograms are the programs that every test node needs in order to start.
var NodePrograms = []Program{
	{"ip", "iproute2"},
	{"ovs-vsctl", ovsPackage},
	{"ovs-ofctl", ovsPackage},
	{"iptables-restore", "iptables"},
	{"ip6tables-restore", "iptables"},
	{"ipset", "ipset"},
	{"nft", "nftables"},
	{"ethtool", "ethtool"},
	{"conntrack", "conntrack"},
}

// testPrograms are the programs that only some tests run.
var testPrograms = []Program{
	{"ovs-dpctl", ovsPackage},
	{"ss", "iproute2"},
	{"sysctl", "procps"},
	{"unshare", "util-linux"},
}

const ovsPackage = "openvswitch-switch"

// The oldest Open vSwitch that the agent supports.
const (
	minOVSMajor = 3
	minOVSMinor = 1
)

// CNIPath lists the directories in which distributions install the reference CNI plugins, in the format of CNI_PATH.
const CNIPath = "/usr/lib/cni:/opt/cni/bin:/usr/libexec/cni"

// cniPlugins are the reference plugins that scenarios run.
var cniPlugins = []string{"bandwidth", "host-local", "portmap", "ptp", "static", "tuning"}

// MissingSoftware returns the software that make e2e needs and that is not installed, or is too old. It looks for CNI
// plugins in the directories of cniPath.
func MissingSoftware(cniPath string) []Missing {
	var missing []Missing
	for _, p := range slices.Concat(NodePrograms, testPrograms) {
		if _, err := exec.LookPath(p.Name); err != nil {
			missing = append(missing, Missing{Description: "the program " + p.Name, Package: p.Package})
		}
	}
	return slices.Concat(missing, missingOVS(), missingPlugins(filepath.SplitList(cniPath)))
}

func missingOVS() []Missing {
	if err := vswitchd.Available(); err != nil {
		return []Missing{{Description: "Open vSwitch: " + err.Error(), Package: ovsPackage}}
	}
	version, err := vswitchd.Version()
	if err == nil && version.Before(minOVSMajor, minOVSMinor) {
		err = fmt.Errorf("found %d.%d", version.Major, version.Minor)
	}
	if err != nil {
		return []Missing{{Description: fmt.Sprintf("Open vSwitch %d.%d or later: %v", minOVSMajor, minOVSMinor, err)}}
	}
	return nil
}

func missingPlugins(dirs []string) []Missing {
	var absent []string
	for _, plugin := range cniPlugins {
		hasPlugin := func(dir string) bool {
			_, err := exec.LookPath(filepath.Join(dir, plugin))
			return err == nil
		}
		if !slices.ContainsFunc(dirs, hasPlugin) {
			absent = append(absent, plugin)
		}
	}
	if len(absent) == 0 {
		return nil
	}
	what := fmt.Sprintf("the CNI plugins %s, in one of %s", strings.Join(absent, ", "), strings.Join(dirs, ", "))
	return []Missing{{Description: what, Package: "containernetworking-plugins"}}
}
