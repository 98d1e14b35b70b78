package egress

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/internal/datapath/cards"
)

// With the setting assignBySubnet, a pool address lives on its card: the network device whose subnet contains the
// address. Without the setting, view.networks stays empty, so no address has a card.

// networksChanged stores the node's subnets and default routes, without those on the links of Towtank and Antrea.
func (v *view) networksChanged(e datapath.NetworksEvent) {
	if !v.Cfg.AssignBySubnet {
		return
	}
	e.Subnets = slices.DeleteFunc(slices.Clone(e.Subnets), func(s datapath.LinkSubnet) bool {
		return s.Link == v.Cfg.ToHost.Name || s.Link == ipvsLink || host.IsAntreaLink(s.Link)
	})
	v.networks.Set(e)
}

// cardOf returns the most specific subnet of this node that contains the address ip, with its device. Among equal
// subnets, it prefers that of the uplink. It returns false if no subnet contains the address.
func (v *view) cardOf(ip netip.Addr) (card datapath.LinkSubnet, found bool) {
	if !v.Cfg.AssignBySubnet {
		return card, false
	}
	return v.cardInPool(ip, v.subnetInfo(ip))
}

// cardInPool is cardOf for an address whose pool has the given subnetInfo, which may be nil.
func (v *view) cardInPool(ip netip.Addr, info *v1beta1.SubnetInfo) (card datapath.LinkSubnet, found bool) {
	for _, s := range v.networks.Get().Subnets {
		if s.Link != v.Cfg.Uplink && isWiderThanPool(s.Prefix, info) {
			continue
		}
		isBetter := !found || s.Prefix.Bits() > card.Prefix.Bits() ||
			(s.Prefix == card.Prefix && s.Link == v.Cfg.Uplink)
		if isBetter && s.Prefix.Contains(ip) {
			card = s
			found = true
		}
	}
	return card, found
}

// isWiderThanPool reports whether the subnet p has a shorter prefix than a pool's subnetInfo, which may be nil. Such a
// subnet is another network that only overlaps the pool's, such as that of Docker's bridge or of a VPN.
func isWiderThanPool(p netip.Prefix, info *v1beta1.SubnetInfo) bool {
	return info != nil && p.Bits() < int(info.PrefixLength)
}

// secondCardOf returns the name of the card of the address ip, or "" if it has none or that card is the uplink.
func (v *view) secondCardOf(ip netip.Addr) string {
	if card, _ := v.cardOf(ip); card.Link != v.Cfg.Uplink {
		return card.Link
	}
	return ""
}

// attachment is the way in which a pool address on this node is connected to the outside.
type attachment struct {
	// link is the device on which the address is announced, and on which its packets arrive.
	link string
	// router is the neighbour on link through which the address's traffic leaves. It is invalid if the node knows
	// none, and the traffic then follows the node's routes.
	router netip.Addr
}

// attachmentOf returns the device and the router that the address ip has on this node, or would have if the node held
// it. The router is the gateway of the pool's subnetInfo. Without a subnetInfo, it is the next hop of a default route
// on the device, which the agent knows only with the setting assignBySubnet.
func (v *view) attachmentOf(ip netip.Addr) attachment {
	a := attachment{link: cmp.Or(v.secondCardOf(ip), v.Cfg.Uplink)}
	info := v.subnetInfo(ip)
	if info == nil {
		a.router = v.defaultRouter(a.link, ip.Is6())
		return a
	}
	if info.VLAN != 0 && a.link == v.Cfg.Uplink {
		a.link = pipeline.VLANLink(uint16(info.VLAN))
	}
	if gateway, err := boundary.ParseAddr(info.Gateway); err == nil && gateway.Is6() == ip.Is6() {
		a.router = gateway
	}
	return a
}

// defaultRouter returns the next hop of the best default route of an IP family on the named link. The result is invalid
// if there is no such route, or if its next hop is outside the link's subnets.
func (v *view) defaultRouter(link string, v6 bool) netip.Addr {
	networks := v.networks.Get()
	for _, r := range networks.DefaultRoutes {
		hasRouter := func(s datapath.LinkSubnet) bool { return s.Link == link && s.Prefix.Contains(r.Router) }
		isNeighbour := (v6 && r.Router.IsLinkLocalUnicast()) || slices.ContainsFunc(networks.Subnets, hasRouter)
		if r.Link == link && r.IPv6 == v6 && isNeighbour {
			return r.Router
		}
	}
	return netip.Addr{}
}

// defaultLink returns the device of the node's best default route of an IP family, or "" if it has none.
func (v *view) defaultLink(v6 bool) string {
	for _, r := range v.networks.Get().DefaultRoutes {
		if r.IPv6 == v6 {
			return r.Link
		}
	}
	return ""
}

// filteredCard returns the device on which the packets for the address ip arrive. It returns false if an rp_filter
// cannot drop them there, because the node's routes lead nowhere else, or because pipeline.SubnetDevice deals with it.
func (v *view) filteredCard(ip netip.Addr) (cards.Card, bool) {
	if !v.Cfg.AssignBySubnet || ip.Is6() {
		return cards.Card{}, false
	}
	links := []string{v.Cfg.Uplink}
	for _, s := range v.networks.Get().Subnets {
		if s.Prefix.Addr().Is4() && !slices.Contains(links, s.Link) {
			links = append(links, s.Link)
		}
	}
	hasOneWay := len(links) == 1 && cmp.Or(v.defaultLink(false), v.Cfg.Uplink) == v.Cfg.Uplink
	if hasOneWay && v.subnetInfo(ip) == nil {
		return cards.Card{}, false
	}
	return cards.Number(links, v.attachmentOf(ip).link)
}
