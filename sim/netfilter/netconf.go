package netfilter

import "strings"

// SendsNetconf reports whether the simulated kernel sends a netconf message when the named sysctl changes. It does so
// for rp_filter and for the namespace-wide forwarding sysctls. The agent's driver subscribes to these messages.
func SendsNetconf(sysctl string) bool {
	return sysctl == "net.ipv4.ip_forward" || strings.HasSuffix(sysctl, ".all.forwarding") ||
		strings.HasSuffix(sysctl, ".rp_filter")
}
