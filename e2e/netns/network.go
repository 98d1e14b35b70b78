//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/underlay"
)

// network is a VLAN on the nodes' Ethernet segment, or a link of its own (see cards.go). Its router has a network
// namespace, and the first host address of the CIDR. The router also has an address in the nodes' subnet, which the
// machines in that subnet use as their next hop to the network.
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

// routed reports whether address a is in the CIDR of one of the scenario's networks.
func (c *cluster) routed(a netip.Addr) bool {
	return slices.ContainsFunc(c.networks, func(n *network) bool { return n.CIDR.Contains(a) })
}

func (c *cluster) addNetwork(t lang.Network) error {
	if c.network(t.Name) != nil {
		return fmt.Errorf("network %s exists", t.Name)
	}
	if !t.RunsOnRealNodes() {
		return fmt.Errorf("network %s: found gateway=%s, allowed on real nodes: the first address of a VLAN", t.Name,
			t.Gateway)
	}
	t.CIDR = t.CIDR.Masked()
	n := &network{Network: t, router: addressOf(offsetRouters, len(c.networks)+1, t.CIDR.Addr().Is6())}
	var err error
	if n.space, err = space.New(c.prefix + "network-" + t.Name); err == nil {
		c.networks = append(c.networks, n)
		err = c.startRouter(n)
	}
	if err != nil {
		return fmt.Errorf("%w: network %s: %w", runner.ErrTank, t.Name, err)
	}
	return nil
}

// plugVLANRouter connects the router of n to the nodes' subnet and to the VLAN.
func (c *cluster) plugVLANRouter(n *network) error {
	// The capture ignores spare ports, so via names the node that a packet came from, and not the router.
	const firstPort = 10_000
	if err := c.fabric.PlugSpare(firstPort+len(c.networks), n.space, uplink, macOf("network/"+n.Name)); err != nil {
		return err
	}
	return n.space.Do(func() error {
		return errors.Join(
			space.Command("", "ip", "link", "set", uplink, "up"),
			space.Command("", "ip", "addr", "add", netip.PrefixFrom(n.router, transportBits(n.router)).String(),
				"dev", uplink),
			n.join(uplink, "vlan", n.CIDR.Addr().Next()),
			space.Sysctl("net/ipv4/ip_forward", "1"), space.Sysctl("net/ipv6/conf/all/forwarding", "1"),
			space.Sysctl("net/ipv4/conf/"+uplink+"/proxy_arp", "1"))
	})
}

// startRouter connects the router of the new network n, and gives the other machines their routes and cards.
func (c *cluster) startRouter(n *network) error {
	plug := c.plugVLANRouter
	if n.VLAN == 0 {
		plug = c.plugRouter
	}
	if err := plug(n); err != nil {
		return err
	}
	errs := []error{c.routeToNetworks(n.space, n), c.routePodsFrom(n.space, n.router)}
	for _, name := range n.NodeNames() {
		c.fabric.Reserve(underlay.CardPort(name)) // A node that is off gets its card only when it boots.
	}
	for _, m := range c.nodes() {
		s := m.netns()
		if s == nil {
			continue
		}
		if slices.Contains(n.NodeNames(), m.name) {
			errs = append(errs, m.joinNetwork(s))
		}
		errs = append(errs, m.routeTo(s, n))
		m.forgetForeign()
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
		prefix := netip.PrefixFrom(a, n.prefixLen(a))
		errs = append(errs, space.Command("", "ip", "addr", "add", prefix.String(), "dev", device))
	}
	return errors.Join(errs...)
}

// prefixLen returns the prefix length with which a host on this network has the address a.
func (n *network) prefixLen(a netip.Addr) int {
	if n.CIDR.Contains(a) {
		return n.CIDR.Bits()
	}
	return transportBits(a)
}

// routeTo gives the node's namespace s a route to each of the given networks that it cannot reach otherwise.
func (m *machine) routeTo(s *space.Space, networks ...*network) (err error) {
	for _, n := range networks {
		if m.c.separateNetworks().NeedsRoute(m.name, n.Name) {
			err = errors.Join(err, n.routeFrom(s))
		}
	}
	return err
}

// routeFrom adds a route to this network in namespace s. The namespace must be attached to the nodes' subnet. If two
// networks have the same CIDR, the route that was added first wins.
func (n *network) routeFrom(s *space.Space) error {
	_, err := s.Run(ipCommand(n.router, "route", "append", n.CIDR.String(), "via", n.router.String(), "dev", uplink,
		"onlink")...)
	return err
}

// routeToNetworks gives namespace s a route to each network except skipNetwork, which may be nil. A router passes
// its own network as skipNetwork. The namespace must be attached to the nodes' subnet.
func (c *cluster) routeToNetworks(s *space.Space, skipNetwork *network) error {
	var errs []error
	for _, n := range c.networks {
		if n != skipNetwork {
			errs = append(errs, n.routeFrom(s))
		}
	}
	return errors.Join(errs...)
}

// address returns the default address in this network for external host number k, counting from 1.
func (n *network) address(k int) netip.Addr {
	return underlay.HostAddress(n.CIDR, offsetExternals+k)
}
