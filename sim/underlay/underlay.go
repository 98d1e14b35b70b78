// Package underlay describes the networks of a scenario, for the simulator, real nodes and the code that judges them.
// The command network builds a [Network], and the options transportInterface and noSNAT build the following.
//
//	  ┌──────────┐       management network: the InternalIPs (only with transportInterface)
//	mgmt0      mgmt0
//	 n1         n2        ext
//	eth0       eth0      eth0
//	  └──────────┴─────────┘   transport network; with noSNAT, ext has routes to the Pod CIDRs
package underlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// The names of the settings that a scenario can turn off for single nodes.
const (
	NoSNAT             = "noSNAT"
	TransportInterface = "transportInterface"
)

// ManagementLink is the name of the network card that has a node's InternalIPs.
const ManagementLink = "mgmt0"

// The subnets of the management network.
var (
	Management4 = netip.MustParsePrefix("172.31.0.0/16")
	Management6 = netip.MustParsePrefix("fd00:31::/64")
)

// IsManagement reports whether an address is in the management network.
func IsManagement(a netip.Addr) bool { return Management4.Contains(a) || Management6.Contains(a) }

// InternalIP returns the management address of the k-th node, counted from 1.
func InternalIP(k int, v6 bool) netip.Addr {
	host := 10 + k
	if v6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:31::%d", host))
	}
	return netip.AddrFrom4([4]byte{172, 31, byte(host >> 8), byte(host)})
}

// Addresses returns the addresses in a Node's status, after the transport addresses that its agent has published. The
// latter get the type InternalIP, so the first InternalIP of a family is always the transport address.
func Addresses(n *corev1.Node) []corev1.NodeAddress {
	list := n.Annotations["towtank.io/transport-addresses"]
	if list == "" {
		return Reported(n)
	}
	var published []corev1.NodeAddress
	for text := range strings.SplitSeq(list, ",") {
		published = append(published, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: text})
	}
	return slices.Concat(published, Reported(n))
}

// Reported returns the addresses in a Node's status, with the corrections that its agent has published for them.
func Reported(n *corev1.Node) []corev1.NodeAddress {
	corrections, has := n.Annotations["towtank.io/corrected-addresses"]
	if !has {
		return n.Status.Addresses
	}
	list := slices.Clone(n.Status.Addresses)
	for correction := range strings.SplitSeq(corrections, ",") {
		for i, a := range list {
			if own, applies := strings.CutPrefix(correction, a.Address+"="); applies && a.Type == corev1.NodeInternalIP {
				list[i].Address = own
			}
		}
	}
	return list
}

// FirstInternalIP returns the first InternalIP of an IP family in the list, or the zero Addr.
func FirstInternalIP(list []corev1.NodeAddress, v6 bool) netip.Addr {
	for _, a := range list {
		if ip, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP && ip.Is6() == v6 {
			return ip
		}
	}
	return netip.Addr{}
}

// PodRoute returns the command with which an external host routes a Pod CIDR through its node, on the given link.
func PodRoute(cidr netip.Prefix, node netip.Addr, link string) string {
	return fmt.Sprintf("%s route replace %s via %s dev %s", ipCommand(node), cidr, node, link)
}
