//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"towtank/e2e/space"
	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// network is a VLAN on the nodes' Ethernet segment, with a router in its own network namespace. Inside the VLAN, the
// router has the first host address of the VLAN's CIDR. It also has an address in the nodes' subnet, which the machines
// in that subnet use as their next hop to the VLAN.
type network struct {
	lang.Network
	router netip.Addr // in the nodes' subnet
	space  *space.Space
}

// offsetRouters is added to the number of a VLAN's router, to give the host part of the router's address in the nodes'
// subnet. See addressOf.
const offsetRouters = 250

func (c *cluster) network(name string) *network {
	if i := slices.IndexFunc(c.networks, func(n *network) bool { return n.Name == name }); i >= 0 {
		return c.networks[i]
	}
	return nil
}

// routed reports whether address a is in the CIDR of one of the scenario's VLANs.
func (c *cluster) routed(a netip.Addr) bool {
	return slices.ContainsFunc(c.networks, func(n *network) bool { return n.CIDR.Contains(a) })
}

func (c *cluster) addNetwork(t lang.Network) error {
	if c.network(t.Name) != nil {
		return fmt.Errorf("network %s exists", t.Name)
	}
	t.CIDR = t.CIDR.Masked()
	n := &network{Network: t, router: addressOf(offsetRouters, len(c.networks)+1, t.CIDR.Addr().Is6())}
	var err error
	if n.space, err = space.New(c.prefix + "network-" + t.Name); err == nil {
		c.networks = append(c.networks, n)
		err = c.startRouter(n)
	}
	if err != nil {
		return fmt.Errorf("%w: network %s: %w", scenarios.ErrTank, t.Name, err)
	}
	return nil
}

func (c *cluster) startRouter(n *network) error {
	// The capture ignores spare ports, so via names the node that a packet came from, and not the router.
	const firstPort = 10_000
	if err := c.fabric.PlugSpare(firstPort+len(c.networks), n.space, uplink, macOf("network/"+n.Name)); err != nil {
		return err
	}
	errs := []error{n.space.Do(func() error {
		return errors.Join(
			space.Command("", "ip", "link", "set", uplink, "up"),
			space.Command("", "ip", "addr", "add", netip.PrefixFrom(n.router, transportBits(n.router)).String(),
				"dev", uplink),
			n.join(uplink, "vlan", n.CIDR.Addr().Next()),
			space.Sysctl("net/ipv4/ip_forward", "1"), space.Sysctl("net/ipv6/conf/all/forwarding", "1"),
			space.Sysctl("net/ipv4/conf/"+uplink+"/proxy_arp", "1"))
	}), c.routeToNetworks(n.space, n), c.routePodsFrom(n.space, n.router)}
	for _, m := range c.nodes() {
		if s := m.netns(); s != nil {
			errs = append(errs, n.routeFrom(s))
			m.forgetForeign()
		}
	}
	for _, x := range c.externals {
		if x.network == nil {
			errs = append(errs, n.routeFrom(x.space))
		}
	}
	if c.endpoints != nil {
		errs = append(errs, n.routeFrom(c.endpoints.space))
	}
	for _, other := range c.networks {
		if other != n {
			errs = append(errs, n.routeFrom(other.space))
		}
	}
	return errors.Join(errs...)
}

// join creates a device for this VLAN on top of the parent device, and assigns the given addresses to the new device.
// It must run on the thread of the namespace that contains the parent.
func (n *network) join(parent, device string, addrs ...netip.Addr) error {
	errs := []error{space.Command("", "ip", "link", "add", device, "up", "link", parent, "type", "vlan", "id",
		fmt.Sprint(n.VLAN))}
	for _, a := range addrs {
		bits := transportBits(a)
		if n.CIDR.Contains(a) {
			bits = n.CIDR.Bits()
		}
		errs = append(errs, space.Command("", "ip", "addr", "add", netip.PrefixFrom(a, bits).String(), "dev", device))
	}
	return errors.Join(errs...)
}

// routeFrom adds a route to this VLAN in namespace s. The namespace must be attached to the nodes' subnet. If two VLANs
// have the same CIDR, the route that was added first wins.
func (n *network) routeFrom(s *space.Space) error {
	_, err := s.Run(ipCommand(n.router, "route", "append", n.CIDR.String(), "via", n.router.String(), "dev", uplink,
		"onlink")...)
	return err
}

// routeToNetworks gives namespace s a route to each VLAN except skipNetwork, which may be nil. A VLAN's router passes
// its own VLAN as skipNetwork. The namespace must be attached to the nodes' subnet.
func (c *cluster) routeToNetworks(s *space.Space, skipNetwork *network) error {
	var errs []error
	for _, n := range c.networks {
		if n != skipNetwork {
			errs = append(errs, n.routeFrom(s))
		}
	}
	return errors.Join(errs...)
}

// address returns the default address in this VLAN for external host number k, counting from 1. The simulator assigns
// the same address.
func (n *network) address(k int) netip.Addr {
	a := n.CIDR.Addr()
	number := offsetExternals + k
	if a.Is6() { // write the decimal digits as hexadecimal ones, so that 101 becomes ::101
		number = number/100<<8 | number/10%10<<4 | number%10
	}
	for range number {
		a = a.Next()
	}
	return a
}
