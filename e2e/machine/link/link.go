//go:build linux

// Package link configures and watches the links of real test nodes through netlink.
package link

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// SetUp adds addresses to a link in the calling thread's network namespace, and sets the link up.
func SetUp(name string, addrs ...netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("link %s: %w", name, err)
	}
	for _, a := range addrs {
		network := &net.IPNet{IP: a.Addr().AsSlice(), Mask: net.CIDRMask(a.Bits(), a.Addr().BitLen())}
		// Like ip addr add, set no broadcast address.
		if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: network, Broadcast: net.IPv4zero}); err != nil {
			return fmt.Errorf("link %s: address %s: %w", name, a, err)
		}
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return fmt.Errorf("link %s: setting it up: %w", name, err)
	}
	return nil
}
