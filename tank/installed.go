package tank

import (
	"slices"
	"strings"
)

const lacksKernelDatapath = "tank: the backend %s has no kernel datapath, so this test uses the userspace datapath"

// Installed sets proxyAll=false, as the chart does, unless [With] sets that option. Without Installed, the agents serve
// everything, because no kube-proxy runs here.
//
// An installation leaves node ports, and connections from nodes to Services, to kube-proxy. A test that needs them adds
// With("proxyAll=true").
func Installed() Option { return func(s *startConfig) { s.installed = true } }

// addInstallation adds the option of Installed to s.settings.
func (s *startConfig) addInstallation() {
	explicit := strings.Fields(strings.Join(s.settings, " "))
	if !slices.ContainsFunc(explicit, func(option string) bool { return strings.HasPrefix(option, "proxyAll=") }) {
		s.settings = append(s.settings, "proxyAll=false")
	}
}
