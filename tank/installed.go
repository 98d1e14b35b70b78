package tank

import (
	"slices"
	"strings"

	"towtank/internal/scenarios/backend"
)

// kernelDatapath is the cluster option that selects the kernel datapath of Open vSwitch. It is the only entry of
// installedOptions that some backends do not support.
const kernelDatapath = "datapath=kernel"

const lacksKernelDatapath = "tank: the backend %s has no kernel datapath, so this test uses the userspace datapath"

// installedOptions lists the cluster options in which the documented installation differs from the scenario defaults.
// TestInstalledIsAsDocumented compares them with the README and the chart. The version of the defaults is part of the
// API of Installed, so it does not follow the README.
var installedOptions = []string{
	kernelDatapath, "proxyAll=false", "leaveOnStop=false", "defaults=0.5",
}

// Installed configures the cluster like the documented installation: it uses the kernel datapath, the chart's settings,
// and the recommended settings of version 0.5. [With] overrides individual options. Add
// With("defaults=0.8") for the settings that are recommended for a new installation. That option alone selects the same
// cluster, except that it leaves proxyAll on.
//
// That installation leaves node ports, and connections from nodes to Services, to kube-proxy, which does not run here.
// A test that needs them adds With("proxyAll=true").
//
// The netns and ovsdummy backends support only the userspace datapath. They use it instead, and log a note.
func Installed() Option { return func(s *startConfig) { s.installed = true } }

// addInstallation appends installedOptions to s.settings, except for options that the test has set with With. It also
// omits the kernel datapath, and logs a note, if the backend lacks it.
func (s *startConfig) addInstallation(t T) {
	t.Helper()
	explicit := strings.Fields(strings.Join(s.settings, " "))
	for _, option := range installedOptions {
		key, _, _ := strings.Cut(option, "=")
		switch {
		case slices.ContainsFunc(explicit, func(o string) bool { return strings.HasPrefix(o, key+"=") }):
		case option == kernelDatapath && backend.LacksKernelDatapath():
			t.Logf(lacksKernelDatapath, backend.Requested())
		default:
			s.settings = append(s.settings, option)
		}
	}
}
