package tank

import (
	"slices"
	"strings"

	"towtank/internal/backend"
	"towtank/internal/plugin/defaults"
)

// kernelDatapath is the one option of the installation that not every backend has.
const kernelDatapath = "datapath=kernel"

// installedOptions has the cluster options in which the documented installation differs from a scenario without options.
// TestInstalledIsAsDocumented compares it with the README and the chart.
var installedOptions = []string{
	kernelDatapath, "proxyAll=false", "leaveOnStop=false", "defaults=" + defaults.Latest,
}

// Installed configures the cluster as the documented installation does: it has the kernel datapath, the chart's
// settings, and the recommended ones of defaults=0.5. [With] overrides single options.
//
// That installation leaves node ports, and connections from nodes to Services, to kube-proxy, which does not run here.
// A test that needs them adds With("proxyAll=true").
//
// The backends netns and ovsdummy have only the userspace datapath. They use it, and the test's log says so.
func Installed() Option { return func(s *startConfig) { s.installed = true } }

// addInstallation adds those options of the installation that the test has not set itself.
func (s *startConfig) addInstallation(t T) {
	t.Helper()
	explicit := strings.Fields(strings.Join(s.settings, " "))
	for _, option := range installedOptions {
		key, _, _ := strings.Cut(option, "=")
		switch {
		case slices.ContainsFunc(explicit, func(o string) bool { return strings.HasPrefix(o, key+"=") }):
		case option == kernelDatapath && backend.LacksKernelDatapath():
			t.Logf("tank: the backend %s has no kernel datapath, so this test uses the userspace datapath",
				backend.Requested())
		default:
			s.settings = append(s.settings, option)
		}
	}
}
