package netfilter

import "strings"

// SendsNetconf reports whether the kernel sends a netconf message when the named sysctl changes. The agent's driver
// subscribes to these messages.
func SendsNetconf(sysctl string) bool {
	return sysctl == "net.ipv4.ip_forward" || strings.HasSuffix(sysctl, ".all.forwarding") ||
		strings.HasSuffix(sysctl, ".rp_filter")
}
