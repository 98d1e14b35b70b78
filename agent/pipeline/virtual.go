package pipeline

import "net/netip"

// This file chooses the network of the virtual addresses to which the host DNATs node ports and external
// addresses, in order to route them to the bridge.
//
// The IPv4 addresses are link-local if the setting hostRulesFirst is off. With that setting, the host's own FORWARD
// rules see them, and many hosts drop 169.254.0.0/16 to protect a metadata server. Accepting the packets early would
// also skip the host's rules against certain clients. So with that setting, the addresses have the same last two bytes
// in VirtualReserved.

// VirtualReserved is a part of the reserved range 240.0.0.0/4 (RFC 1112). It is far from the start of that range, which
// some clusters use for Pods or a service mesh.
var VirtualReserved = netip.MustParsePrefix("253.254.0.0/16")

// VirtualStandIns is the link-local form of the IPv4 addresses to which the host translates external IPs.
var VirtualStandIns = netip.MustParsePrefix("169.254.64.0/18")

// virtualTargets6 contains the IPv6 addresses to which the host translates node ports and external IPs.
var virtualTargets6 = netip.MustParsePrefix("fc01::/63")

// VirtualTarget returns the form of the virtual address a that the host uses under the given value of hostRulesFirst.
// The address may be given in either form. An IPv6 address has only one form.
func VirtualTarget(a netip.Addr, hostRulesFirst bool) netip.Addr {
	if !a.Is4() {
		return a
	}
	network := [4]byte{169, 254}
	if hostRulesFirst {
		network = VirtualReserved.Addr().As4()
	}
	b := a.As4()
	return netip.AddrFrom4([4]byte{network[0], network[1], b[2], b[3]})
}

// VirtualForms returns a, followed by its link-local form if a is in Reserved. Connections that were opened before
// hostRulesFirst was turned on still use the link-local form.
func VirtualForms(a netip.Addr) []netip.Addr {
	if VirtualReserved.Contains(a) {
		return []netip.Addr{a, VirtualTarget(a, false)}
	}
	return []netip.Addr{a}
}
