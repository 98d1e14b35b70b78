//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"towtank/e2e/machine/fabric"
	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/sim"
	"towtank/sim/underlay"
)

// This file builds the networks that are not VLANs, and connects the nodes' second cards to them. See underlay.Network.

// separateNetworks returns the networks that are not VLANs.
func (c *cluster) separateNetworks() (list underlay.Networks) {
	for _, n := range c.networks {
		if n.VLAN == 0 {
			list = append(list, n.layout())
		}
	}
	return list
}

func (n *network) layout() underlay.Network {
	return underlay.Network{
		Name: n.Name, CIDR: n.CIDR, Router: n.router, Nodes: n.NodeNames(), DefaultRoute: n.DefaultRoute,
	}
}

// plugCard connects a new device in namespace s to the fabric, and sets it up with the given addresses.
func (c *cluster) plugCard(card fabric.Card, s *space.Space, addrs ...netip.Prefix) error {
	card.MAC = macOf(card.Port)
	if err := c.fabric.PlugCard(card, s); err != nil {
		return err
	}
	return s.Do(func() error {
		// The userspace datapath forwards frames unchanged, so turn checksum offload off.
		return errors.Join(space.Command("", "ethtool", "-K", card.Device, "tx", "off"),
			link.SetUp(card.Device, addrs...))
	})
}

// plugRouter connects the router of n to the nodes' subnet and to the link of n. The capture ignores both cards, so via
// names the node that a packet came from, and not the router.
func (c *cluster) plugRouter(n *network) error {
	nw := n.layout()
	inner := fabric.Card{Port: underlay.CardPort(n.Name), Segment: nw.Segment(), Device: sim.Spare}
	return errors.Join(
		n.space.Do(func() error {
			// A node with two cards may send by one card with the address of the other.
			return errors.Join(space.Sysctl("net/ipv4/conf/all/rp_filter", "0"),
				space.Sysctl("net/ipv4/conf/default/rp_filter", "0"),
				space.Sysctl("net/ipv4/ip_forward", "1"), space.Sysctl("net/ipv6/conf/all/forwarding", "1"))
		}),
		c.plugCard(fabric.Card{Port: n.Name, Device: uplink}, n.space, onSubnet([]netip.Addr{n.router})...),
		c.plugCard(inner, n.space, netip.PrefixFrom(nw.Gateway(), n.CIDR.Bits())),
	)
}

// plugIntoSegment connects the host to the link of its network, and adds a default route through the network's router.
func (x *external) plugIntoSegment() error {
	nw := x.network.layout()
	var addrs []netip.Prefix
	for _, a := range x.addrs {
		addrs = append(addrs, netip.PrefixFrom(a, x.network.prefixLen(a)))
	}
	card := fabric.Card{Port: x.name, Machine: x.name, Segment: nw.Segment(), Device: uplink}
	if err := x.c.plugCard(card, x.space, addrs...); err != nil {
		return err
	}
	_, err := x.space.Run(ipCommand(nw.Router, "route", "add", "default", "via", nw.Gateway().String())...)
	return err
}

// plugSecondCard gives the node's namespace s the device eth1. Unless the card is in a network, it is down, and on the
// link of the nodes' subnet.
func (m *machine) plugSecondCard(s *space.Space) error {
	port := underlay.CardPort(m.name)
	for _, nw := range m.c.separateNetworks() {
		if slices.Contains(nw.Nodes, m.name) {
			return m.c.plugCard(fabric.Card{Port: port, Machine: m.name, Segment: nw.Segment(), Device: sim.Spare}, s)
		}
	}
	return m.c.fabric.PlugSpare(m.index, s, sim.Spare, macOf(port))
}

// configureCard gives the second card in the node's namespace s its address and routes in each of the given networks
// that the card is in.
func (m *machine) configureCard(s *space.Space, networks ...underlay.Network) error {
	for _, nw := range networks {
		if !slices.Contains(nw.Nodes, m.name) {
			continue
		}
		commands, err := nw.CardCommands(m.index)
		if err != nil {
			return err
		}
		m.c.egressSources.addCardAddress(m.name, nw.CardAddress(m.index))
		for _, command := range commands {
			if _, err := s.Run(strings.Fields(command)...); err != nil {
				return fmt.Errorf("node %s: %w", m.name, err)
			}
		}
	}
	return nil
}

// joinNetwork connects the second card of a running node, which has the namespace s, to the newest network.
func (m *machine) joinNetwork(s *space.Space) error {
	networks := m.c.separateNetworks()
	newest := len(networks) - 1
	if !networks[:newest].HasCard(m.name) {
		if _, err := s.Run("ip", "link", "del", sim.Spare); err != nil {
			return err
		}
		if err := m.plugSecondCard(s); err != nil {
			return err
		}
	}
	for _, command := range networks.ObsoleteRoutes(m.name) {
		_, _ = s.Run(strings.Fields(command)...) // the scenario may have deleted the route already
	}
	return m.configureCard(s, networks[newest])
}

// unplug cuts the links of all the node's cards, so that its kernel answers nothing while the node is powered off.
func (m *machine) unplug() (err error) {
	for _, port := range m.c.separateNetworks().Ports(m.name) {
		err = errors.Join(err, m.c.fabric.SetUp(port, false))
	}
	return err
}
