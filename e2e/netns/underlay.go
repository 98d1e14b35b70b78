//go:build linux

package netns

import (
	"errors"
	"net/netip"
	"strings"

	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/scenarios/lang"
	"towtank/sim/underlay"
)

// This file builds the networks for the options transportInterface and noSNAT; see the package underlay.

func (c *cluster) switchSetting(t lang.NodeSetting) error {
	return c.onMachine(t.Node.Name, "setting", func(m *machine) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.settingsOff == nil {
			m.settingsOff = map[string]bool{}
		}
		m.settingsOff[t.Name] = t.State == "off"
		return nil
	})
}

// hasNoSNAT reports whether the setting noSNAT is on for the node.
func (m *machine) hasNoSNAT() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.options().NoSNAT
}

// internalIPs returns the addresses that the node's kubelet reports.
func (m *machine) internalIPs() (ips []netip.Addr) {
	if m.c.management == nil {
		return m.addresses()
	}
	for _, v6 := range m.c.families() {
		ips = append(ips, underlay.InternalIP(m.index, v6))
	}
	return ips
}

// plugManagement connects the node's namespace s to the management network, if there is one.
func (m *machine) plugManagement(s *space.Space) error {
	if m.c.management == nil {
		return nil
	}
	const device = underlay.ManagementLink
	if err := m.c.management.Plug(m.name, s, device, macOf(m.name+"/"+device)); err != nil {
		return err
	}
	return s.Do(func() error { return link.SetUp(device, onSubnet(m.internalIPs())...) })
}

// routePods gives the external hosts and routers on the nodes' subnet a route to each Pod CIDR, if the option noSNAT is
// set. Call it when a node gets an address.
func (c *cluster) routePods() (err error) {
	for _, x := range c.externals {
		err = errors.Join(err, c.routePodsFrom(x.space, x.addrs...))
	}
	for _, n := range c.networks {
		err = errors.Join(err, c.routePodsFrom(n.space, n.router))
	}
	if x := c.endpoints; x != nil {
		err = errors.Join(err, c.routePodsFrom(x.space, x.addrs...))
	}
	return err
}

// routePodsFrom adds the routes of routePods to one machine, which has the namespace s and the given addresses.
func (c *cluster) routePodsFrom(s *space.Space, addrs ...netip.Addr) error {
	if !c.opts.NoSNAT {
		return nil
	}
	for _, m := range c.nodes() {
		for _, cidr := range m.podCIDRs {
			via := m.transport(cidr.Addr().Is6())
			if !containsAddr(onSubnet(addrs), via) {
				continue
			}
			if _, err := s.Run(strings.Fields(underlay.PodRoute(cidr, via, uplink))...); err != nil {
				return err
			}
		}
	}
	return nil
}
