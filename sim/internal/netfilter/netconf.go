package netfilter

import "strings"

// Announced reports whether the kernel sends a netconf message, which the agent's driver reads, if a sysctl changes.
func Announced(sysctl string) bool {
	return sysctl == "net.ipv4.ip_forward" || strings.HasSuffix(sysctl, ".all.forwarding") ||
		strings.HasSuffix(sysctl, ".rp_filter")
}
