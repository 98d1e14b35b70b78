package sim

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/config/nodeconfig"
	hostobjects "towtank/datapath/host"
	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/underlay"
)

// This file builds the networks for Options.TransportInterface and Options.NoSNAT; see the package underlay.

// SwitchSetting turns the setting noSNAT or transportInterface of the World's Options off, or on again, for the node's
// next agent.
func (n *Node) SwitchSetting(name string, on bool) {
	if n.settingsOff == nil {
		n.settingsOff = map[string]bool{}
	}
	n.settingsOff[name] = !on
}

// HasSetting reports whether the node's latest agent has started with a setting that SwitchSetting accepts.
// switched is true if SwitchSetting was ever called for it, so that the node may have state from the other value.
func (n *Node) HasSetting(name string) (on, switched bool) {
	_, switched = n.settingsOff[name]
	switch {
	case n.nodeConfig == nil:
	case name == underlay.NoSNAT:
		on = n.nodeConfig.NoSNAT
	case name == underlay.TransportInterface:
		on = n.nodeConfig.TransportInterface != ""
	}
	return on, switched
}

// InternalIPs returns the addresses that the node's kubelet reports. They differ from the node's transport addresses
// only with Options.TransportInterface.
func (n *Node) InternalIPs() []netip.Addr {
	if n.managementIPs != nil {
		return n.managementIPs
	}
	return n.addresses()
}

// plugManagement connects the node to the management network, if there is one. The node keeps the management addresses
// of an existing Node object.
func (n *Node) plugManagement() error {
	w := n.world
	if w.opts.TransportInterface == "" {
		return nil
	}
	for _, transport := range n.addresses() {
		ip := internalIP(w.nodeObject(n.name), transport.Is6())
		if !underlay.IsManagement(ip) {
			ip = underlay.InternalIP(n.index, transport.Is6())
		}
		n.managementIPs = append(n.managementIPs, ip)
	}
	_ = w.management.Detach(n.name) // fails unless a removed machine had this name
	n.ns.AddLink(underlay.ManagementLink, macOf(n.name+"/"+underlay.ManagementLink), 1500, nil)
	return errors.Join(w.management.Attach(n.name, 0, n.ns, underlay.ManagementLink), n.powerManagement())
}

// powerManagement updates the node's management card, if it has one, after the node was powered on or off.
func (n *Node) powerManagement() error {
	if n.managementIPs == nil {
		return nil
	}
	err := n.world.management.SetDown(n.name, !n.up)
	if !n.up {
		return err
	}
	for _, ip := range n.managementIPs {
		err = errors.Join(err, n.ns.AddAddress(underlay.ManagementLink, netip.PrefixFrom(ip, Subnet(ip).Bits())))
	}
	return err
}

// isManagement reports whether the World has a management network, and the address is in it.
func (w *World) isManagement(a netip.Addr) bool {
	return w.opts.TransportInterface != "" && underlay.IsManagement(a)
}

// listAddresses is the simulator's version of nodeconfig.List.
func (n *Node) listAddresses(name string) (places []nodeconfig.Place, _ error) {
	links := n.ns.Links()
	if name != nodeconfig.AllLinks {
		links = slices.DeleteFunc(slices.Clone(links), func(l *host.Link) bool { return l.Name() != name })
	}
	if len(links) == 0 {
		return nil, nodeconfig.ErrNoLink
	}
	for _, link := range links {
		for _, a := range n.ns.ListAddresses(link.Name()) {
			places = append(places, nodeconfig.Place{
				Subnet: a.Prefix, Link: link.Name(), MTU: link.MTU(),
				IsAdded: a.Proto == hostobjects.ProtoTowtank, IsUnfit: a.Deprecated,
			})
		}
	}
	if n.effects == 0 {
		// A real node has published its transport addresses before the first step of a scenario, whereas a simulated
		// agent writes nothing until time passes. It must not prefer an address that a step has added meanwhile.
		isOwn := func(at nodeconfig.Place) bool { return slices.Contains(n.addresses(), at.Subnet.Addr()) }
		others := slices.DeleteFunc(slices.Clone(places), isOwn)
		places = append(slices.DeleteFunc(places, func(at nodeconfig.Place) bool { return !isOwn(at) }), others...)
	}
	return places, nil
}

// chooseTransport updates the node's transport addresses when an agent starts. With the setting transportInterface, an
// address that the Node object has published stays while the uplink has it. Otherwise the first global address with a
// subnet applies, which need not be the one with which the node has booted. The agent's own choice does not count, so
// that the invariants notice a wrong one.
func (n *Node) chooseTransport(hasSetting bool, object *corev1.Node) {
	places, _ := n.listAddresses(Uplink)
	places = slices.DeleteFunc(places, func(at nodeconfig.Place) bool {
		return at.IsAdded || at.IsUnfit || at.Subnet.IsSingleIP() || !at.Subnet.Addr().IsGlobalUnicast()
	})
	choose := func(v6 bool) netip.Addr {
		current := n.transport(v6)
		first := slices.IndexFunc(places, func(at nodeconfig.Place) bool { return at.Subnet.Addr().Is6() == v6 })
		isPublished := underlay.FirstInternalIP(underlay.Addresses(object), v6) == current
		switch {
		case !hasSetting || !current.IsValid() || first < 0:
			return netip.Addr{}
		case isPublished && n.ns.HasAddress(current):
			return current
		}
		return places[first].Subnet.Addr()
	}
	n.otherV4, n.otherV6 = choose(false), choose(true)
}

// routePods gives the external hosts and routers on the nodes' subnet a route to each Pod CIDR, if Options.NoSNAT is
// set. Call it when such a machine is added, or a node gets an address.
func (w *World) routePods() {
	if !w.opts.NoSNAT {
		return
	}
	for _, x := range w.extOrder {
		w.routePodsFrom(x.ns, Uplink)
	}
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		w.routePodsFrom(w.nets[name].ns, fabric.NativeLink)
	}
	if ns := w.traffic.endpointNS; ns != nil {
		w.routePodsFrom(ns, Uplink)
	}
}

func (w *World) routePodsFrom(ns *host.Netns, link string) {
	for _, n := range w.nodeOrder {
		for _, cidr := range n.podCIDRs {
			// This fails on a machine that is behind a router or lacks the IP family, and so needs no route.
			_, _ = ns.Exec(underlay.PodRoute(cidr, n.transport(cidr.Addr().Is6()), link))
		}
	}
}
