package sim

import (
	"fmt"
	"net/netip"
)

// Subnet returns the subnet of a, an address on the nodes' link: its /16 for IPv4, or its /64 for IPv6.
func Subnet(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, 64).Masked()
	}
	return netip.PrefixFrom(a, 16).Masked()
}

// InFirstSubnet reports whether a is in the default subnet of the nodes, 172.18.0.0/16 or fd00:18::/64.
func InFirstSubnet(a netip.Addr) bool { return Subnet(a).Contains(addressOf(0, 1, a.Is6())) }

// addressOf returns the default address of the k-th node (offset 10) or external host (offset 100), counted from 1. The
// IPv4 address is 172.18.0.(offset+k), and the IPv6 address is fd00:18:: followed by the same decimal digits.
func addressOf(offset, k int, v6 bool) netip.Addr {
	if v6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:18::%d", offset+k))
	}
	return netip.AddrFrom4([4]byte{172, 18, byte((offset + k) >> 8), byte(offset + k)})
}

// nodeAddress returns the default address of the k-th node, counted from 1. The first maxLowAddressNodes nodes start at
// 172.18.0.11. A later node gets the k-th address after 172.18.96.0, or fd00:18::96:k.
func nodeAddress(k int, v6 bool) netip.Addr {
	switch {
	case k <= maxLowAddressNodes:
		return addressOf(10, k, v6)
	case v6:
		return netip.MustParseAddr(fmt.Sprintf("fd00:18::96:%d", k))
	}
	return addressOf(96<<8, k, false)
}

// PodCIDR returns the default Pod CIDR of the k-th node, counted from 1: 10.10.k.0/bits, or fd00:10:k::/64. From k=256
// on, k carries into the second byte of the IPv4 address. For IPv4, bits must be 24 to 30.
func PodCIDR(k, bits int, v6 bool) (netip.Prefix, error) {
	if v6 {
		return netip.ParsePrefix(fmt.Sprintf("fd00:10:%d::/64", k))
	}
	if bits < 24 || bits > 30 {
		return netip.Prefix{}, fmt.Errorf("podCIDRSize %d: want 24 to 30", bits)
	}
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(10 + k>>8), byte(k), 0}), bits), nil
}
