package history

import (
	"math"
	"net/netip"
	"slices"

	"towtank/sim"
	"towtank/sim/journey"
)

// This file derives from a node's own routes and NAT rules which source address a packet without an Egress leaves with.
// It ignores the routes and rules of the agent, so a mistake in those cannot justify itself.

// ExitLinks returns the names of the devices by which the routes of other software on node n lead to dst. There are
// several only if policy rules select different routes. Without such a route, the result is the uplink.
func ExitLinks(n *sim.Node, dst netip.Addr) (links []string) {
	for _, r := range n.Netns().ForeignRoutes(dst, math.MaxUint32) {
		if r.Dev != "" && !slices.Contains(links, r.Dev) {
			links = append(links, r.Dev)
		}
	}
	if links == nil {
		return []string{sim.Uplink}
	}
	return links
}

// UsedExitLinks narrows the result of ExitLinks to the network card that a request has actually used. It looks in the
// journey j for the last frame that node n has sent to dst outside a tunnel, and keeps the devices with the MAC address
// of that frame's card. If j has no such frame, it returns the result of ExitLinks unchanged.
func UsedExitLinks(n *sim.Node, dst netip.Addr, j *journey.Journey) []string {
	links := ExitLinks(n, dst)
	for _, hop := range slices.Backward(j.Hops) {
		if hop.From == n.Name() && hop.Dst == dst && !hop.Tunnel && !hop.Reply {
			return slices.DeleteFunc(links, func(link string) bool { return n.Netns().Link(link).MAC() != hop.Card })
		}
	}
	return links
}

// MasqueradeSources returns the addresses that node n may give a packet to dst if it masquerades it: the node's own
// addresses on the given devices, by which the packet may leave.
func MasqueradeSources(n *sim.Node, links []string, dst netip.Addr) (sources []netip.Addr) {
	for _, link := range links {
		sources = append(sources, ownAddresses(n, link, dst.Is6())...)
	}
	return sources
}

// ownAddresses returns the global addresses of one IP family on a device of node n, without those of the agent and
// without secondary IPv4 addresses, which Linux never picks. For the uplink, and for a device without such an address,
// it returns the transport address.
func ownAddresses(n *sim.Node, link string, v6 bool) (own []netip.Addr) {
	if link != sim.Uplink {
		var subnets []netip.Prefix
		for _, p := range n.Netns().Link(link).Addresses() {
			a := p.Addr()
			isSecondary := a.Is4() && slices.ContainsFunc(subnets, func(s netip.Prefix) bool { return s.Contains(a) })
			if a.Is6() == v6 && a.IsGlobalUnicast() && !isSecondary && !AgentConfigured(n, a) {
				own = append(own, a)
				subnets = append(subnets, p)
			}
		}
	}
	if own == nil {
		return []netip.Addr{n.Transport(v6)}
	}
	return own
}

// HostNATSources returns the addresses to which a source NAT rule of other software on node n translates a packet of
// the IP protocol proto from src to dst, if the packet leaves by one of the given devices. A source port of 0 is
// unknown.
func HostNATSources(n *sim.Node, links []string, src, dst netip.AddrPort, proto uint8) (sources []netip.Addr) {
	for _, link := range links {
		switch to, found := n.Netns().ForeignSourceNAT(src, dst, proto, link); {
		case !found:
		case to.IsValid():
			sources = append(sources, to)
		default:
			sources = append(sources, ownAddresses(n, link, dst.Addr().Is6())...)
		}
	}
	return sources
}
