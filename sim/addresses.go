package sim

import (
	"fmt"
	"net/netip"
)

// Subnet returns the subnet around the address of a node, or of an external host on the nodes' link: the /16 for IPv4,
// or the /64 for IPv6.
func Subnet(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(a, 64).Masked()
	}
	return netip.PrefixFrom(a, 16).Masked()
}

// InFirstSubnet reports whether the given address is in the default subnet of the nodes, 172.18.0.0/16 or fd00:18::/64.
func InFirstSubnet(a netip.Addr) bool { return Subnet(a).Contains(addressOf(0, 1, a.Is6())) }

// addressOf returns the address with host number offset+k in the default subnet of the nodes. The IPv4 address is
// 172.18.0.0 plus that number. The IPv6 address is fd00:18:: followed by the number's decimal digits. For example, the
// k-th node uses offset 10, and the k-th external host uses offset 100.
func addressOf(offset, k int, v6 bool) netip.Addr {
	if v6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:18::%d", offset+k))
	}
	return netip.AddrFrom4([4]byte{172, 18, byte((offset + k) >> 8), byte(offset + k)})
}

// nodeAddress returns the default address of the k-th node, counted from 1. The first maxLowAddressNodes nodes get
// consecutive addresses from 172.18.0.11 or fd00:18::11. For a higher k, the address is 172.18.96.0 plus k, or
// fd00:18::96:k.
func nodeAddress(k int, v6 bool) netip.Addr {
	switch {
	case k <= maxLowAddressNodes:
		return addressOf(10, k, v6)
	case v6:
		return netip.MustParseAddr(fmt.Sprintf("fd00:18::96:%d", k))
	}
	return addressOf(96<<8, k, false)
}

// PodCIDR returns the default Pod CIDR of the k-th node, counted from 1. For IPv6, that is fd00:10:k::/64. For IPv4, it
// is 10.10.k.0 with the prefix length bits, which must be 24 to 30. Node 256 continues at 10.11.0.0.
func PodCIDR(k, bits int, v6 bool) (netip.Prefix, error) {
	if v6 {
		return netip.ParsePrefix(fmt.Sprintf("fd00:10:%d::/64", k))
	}
	if bits < 24 || bits > 30 {
		return netip.Prefix{}, fmt.Errorf("podCIDRSize %d: want 24 to 30", bits)
	}
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(10 + k>>8), byte(k), 0}), bits), nil
}
