package pods

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath/host"
	"towtank/datapath/ovsdb"
)

// The secondary interfaces of Pods are attached to segments (see pipeline.Segment). Each sandbox records its own
// segment, so a segment exists as long as it has a member, and needs no other state.

// noVLAN is the OVS VLAN tag for the ports of secondary interfaces that request no VLAN, and for their uplinks. The tag
// isolates these ports from the traffic of primary interfaces. An interface cannot request it as its VLAN.
const noVLAN = 4094

// typeUplink is the type, in external_ids, of an OVS port that connects Pods' secondary interfaces to the physical
// network.
const typeUplink = "uplink"

// checkWire validates the VLAN, the MTU and the uplink that are requested for a secondary interface.
func (p *Pods) checkWire(w boundary.Wire) error {
	switch {
	case w.VLAN >= noVLAN:
		return fmt.Errorf("vlan: found %d, allowed: 1 to %d, or none", w.VLAN, noVLAN-1)
	case w.MTU != 0 && (w.MTU < 68 || w.MTU > 65535):
		return fmt.Errorf("mtu: found %d, allowed: 68 to 65535", w.MTU)
	case w.Uplink == "":
		return nil
	case !p.view.Links.Has(w.Uplink):
		return fmt.Errorf("uplink: found %q, allowed: a device of the node", w.Uplink)
	}
	used := w.Uplink == p.env.Cfg.Uplink || (p.view.OFPorts.Get(w.Uplink) != 0 &&
		!slices.ContainsFunc(p.sandboxes(), func(s *state.Sandbox) bool { return s.Wire.Uplink == w.Uplink }))
	for ip, links := range p.view.Addresses.All() {
		used = used || (!ip.IsLinkLocalUnicast() && slices.Contains(links, w.Uplink))
	}
	if used {
		return fmt.Errorf("uplink: found %s, which the node itself uses, allowed: a device without addresses", w.Uplink)
	}
	return nil
}

// segmentOf returns a copy of w with only the VLAN and the uplink. The copy is the key of a segment: the layer 2
// network of all secondary interfaces with that VLAN and uplink.
func segmentOf(w boundary.Wire) boundary.Wire { return boundary.Wire{VLAN: w.VLAN, Uplink: w.Uplink} }

func (r *renderer) segment(w boundary.Wire) *pipeline.Segment {
	seg := &pipeline.Segment{VLAN: w.VLAN, Uplink: r.OFPorts.Get(w.Uplink)}
	for _, port := range r.segments.Get(segmentOf(w)) {
		if of := r.OFPorts.Get(port); of != 0 {
			seg.Ports = append(seg.Ports, of)
		}
	}
	slices.Sort(seg.Ports)
	return seg
}

// renderUplink adds the link and the OVS port of the device that connects a secondary interface to the physical
// network, if there is one. All sandboxes with the same uplink render the same objects.
func (r *renderer) renderUplink(l *pipeline.List, s *state.Sandbox) {
	if s.Wire.Uplink == "" {
		return
	}
	link, err := host.NewLink(host.Link{
		Name: s.Wire.Uplink, Type: host.LinkDevice, Alias: host.AliasUplink, Guard: !r.InKernel(),
	})
	pipeline.Add(l, link, err)
	port, err := ovsdb.NewPort(ovsdb.PortSpec{
		Name: s.Wire.Uplink, Tag: noVLAN, ExternalIDs: map[string]string{idType: typeUplink},
	})
	pipeline.Add(l, port, err)
}

func (r *renderer) uplinkReady(s *state.Sandbox) bool {
	return s.Wire.Uplink == "" || r.OFPorts.Get(s.Wire.Uplink) != 0
}

// mtu returns the MTU of a sandbox's interface. A primary interface gets the configured Pod MTU. A secondary interface
// gets the MTU that it requested. Its default is the MTU of the node's uplink, because its traffic is not encapsulated.
func (r *renderer) mtu(s *state.Sandbox) int {
	if s.First() {
		return r.Cfg.MTU
	}
	return cmp.Or(s.Wire.MTU, r.Cfg.UplinkMTU)
}

// checkSecondaryIPAM validates the result of an IPAM plugin for a secondary interface, and returns the addresses and
// routes to configure. It omits default routes, which belong to the primary interface.
func checkSecondaryIPAM(g *boundary.Given) (ips []netip.Prefix, routes []boundary.Route, err error) {
	if g == nil {
		return nil, nil, nil
	}
	for _, r := range g.Routes {
		if r.Dst.Bits() == 0 {
			continue
		}
		for _, gw := range g.Gateways {
			if !r.Via.IsValid() && gw.Is6() == r.Dst.Addr().Is6() {
				r.Via = gw
			}
		}
		routes = append(routes, r)
	}
	return g.IPs, routes, oneOfEach(g.IPs)
}

// oneOfEach returns an error if ips has two addresses of the same IP family.
func oneOfEach(ips []netip.Prefix) error {
	var seen [2]bool
	for _, ip := range ips {
		family := map[bool]int{true: 1}[ip.Addr().Is6()]
		if seen[family] {
			return fmt.Errorf("found several addresses %v, allowed: one of each family", ips)
		}
		seen[family] = true
	}
	return nil
}
