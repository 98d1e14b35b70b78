package addresses

import (
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/datapath"
)

// attachment says where a pool address lives on one node, and how its traffic leaves that node. The holder's routing,
// the probes of the router, the grades and the tunnels of the other nodes all read it.
type attachment struct {
	// subnet is the node's subnet that contains the address. It is invalid if the node has no card for the address.
	subnet netip.Prefix
	// isSecondCard is set if subnet is on another device than the uplink. isCardLost is set if that device has recently
	// lost its own address in subnet.
	isSecondCard, isCardLost bool
	// card is the network device that carries the address's packets. The agent does not create this device. If subnet
	// is invalid, card is the uplink.
	card string
	// vlan is the ID of the agent's own VLAN device on the card, or 0 if the address needs none.
	vlan uint16

	routing routing
	// Unless routing is byNodeRoutes, the address has a route table of its own. The table leads directly to network, by
	// the given routes to their destinations, and through router to all others.
	network netip.Prefix
	routes  []datapath.LinkRoute
	router  netip.Addr
	// hasOwnAddress is set if the node has an address of its own from which it can reach router.
	hasOwnAddress bool
}

// routing says which routes the traffic of an address follows.
type routing int

const (
	// byNodeRoutes means that the address's traffic follows the node's ordinary routes, through any network card.
	byNodeRoutes routing = iota
	// byCardRoutes means the routes that the node has on the address's card, which include a default route.
	byCardRoutes
	// byPoolGateway means only the gateway in the subnetInfo of the address's pool.
	byPoolGateway
)

// device returns the name of the link that has the address, and on which the router is a neighbour.
func (a attachment) device() string { return deviceOf(a.card, a.vlan) }

func deviceOf(card string, vlan uint16) string {
	if vlan != 0 {
		return pipeline.VLANLink(vlan)
	}
	return card
}

// attach returns the attachment of the address ip on a node with the networks n. The argument info is the subnetInfo of
// the address's pool, or nil. The argument byHand is the device to which the administrator has added the address, or
// "".
func attach(ip netip.Addr, info *v1beta1.SubnetInfo, n nodeNetworks, byHand string) attachment {
	a := attachment{card: n.uplink}
	if card, found := n.cardFor(ip, info); found {
		a.subnet = card.Prefix
		a.card = card.Link
		a.isSecondCard = card.Link != n.uplink
		a.isCardLost = slices.Contains(n.lost, card)
	}
	if info != nil {
		gateway, err := boundary.ParseAddr(info.Gateway)
		if err != nil || gateway.Is6() != ip.Is6() {
			return a
		}
		if byHand != "" && byHand != n.uplink {
			a.card = byHand
		}
		if a.card == n.uplink {
			a.vlan = uint16(info.VLAN)
		}
		a.routing = byPoolGateway
		a.network = netip.PrefixFrom(ip, int(info.PrefixLength)).Masked()
		a.router = gateway
		a.hasOwnAddress = n.isNeighbour(a.device(), gateway) && !a.isCardLost
		return a
	}
	router := n.defaultRouter(a.card, ip.Is6())
	isUsualWay := !a.isSecondCard && n.defaultLink(ip.Is6()) == n.uplink
	if a.subnet.IsValid() && router.IsValid() && !isUsualWay {
		a.routing = byCardRoutes
		a.network = a.subnet
		a.routes = n.routesBeside(datapath.LinkSubnet{Link: a.card, Prefix: a.subnet})
		a.router = router
		a.hasOwnAddress = true
	}
	return a
}

// nodeNetworks describes the networks that other software has attached a node to.
type nodeNetworks struct {
	uplink string
	datapath.NetworksEvent
	// lost lists the entries of Subnets whose device has recently lost its own address; see cardMemory.
	lost []datapath.LinkSubnet
}

// cardFor returns the most specific subnet that contains the address ip, with its device. Among equal subnets, it
// prefers the uplink's subnet. It returns false if no subnet contains the address.
func (n nodeNetworks) cardFor(ip netip.Addr, info *v1beta1.SubnetInfo) (card datapath.LinkSubnet, found bool) {
	for _, s := range n.Subnets {
		if !s.Prefix.Contains(ip) || (s.Link != n.uplink && isWiderThanPool(s.Prefix, info)) {
			continue
		}
		if !found || s.Prefix.Bits() > card.Prefix.Bits() || (s.Prefix == card.Prefix && s.Link == n.uplink) {
			card = s
			found = true
		}
	}
	return card, found
}

// isWiderThanPool reports whether the subnet p has a shorter prefix than a pool's subnetInfo, which may be nil. Such a
// subnet is another network that only overlaps the pool's, such as Docker's bridge network or a VPN.
func isWiderThanPool(p netip.Prefix, info *v1beta1.SubnetInfo) bool {
	return info != nil && p.Bits() < int(info.PrefixLength)
}

// isNeighbour reports whether a subnet of the named link contains the address ip.
func (n nodeNetworks) isNeighbour(link string, ip netip.Addr) bool {
	contains := func(s datapath.LinkSubnet) bool { return s.Link == link && s.Prefix.Contains(ip) }
	return slices.ContainsFunc(n.Subnets, contains)
}

// defaultRouter returns the next hop of the best default route of an IP family on the named link. The result is invalid
// if there is no such route, or if its next hop is outside the link's subnets.
func (n nodeNetworks) defaultRouter(link string, v6 bool) netip.Addr {
	for _, r := range n.DefaultRoutes {
		isNeighbour := (v6 && r.Router.IsLinkLocalUnicast()) || n.isNeighbour(link, r.Router)
		if r.Link == link && r.IPv6 == v6 && isNeighbour {
			return r.Router
		}
	}
	return netip.Addr{}
}

// defaultLink returns the device of the node's best default route of an IP family, or "" if it has none.
func (n nodeNetworks) defaultLink(v6 bool) string {
	for _, r := range n.DefaultRoutes {
		if r.IPv6 == v6 {
			return r.Link
		}
	}
	return ""
}

// routesBeside returns the routes on the device of the subnet own, in its IP family, other than the route to that
// subnet and the default route.
func (n nodeNetworks) routesBeside(own datapath.LinkSubnet) (routes []datapath.LinkRoute) {
	add := func(r datapath.LinkRoute) {
		if r.Link == own.Link && r.Dst != own.Prefix && r.Dst.Addr().Is6() == own.Prefix.Addr().Is6() {
			routes = append(routes, r)
		}
	}
	for _, s := range n.Subnets {
		add(datapath.LinkRoute{Link: s.Link, Dst: s.Prefix})
	}
	for _, r := range n.Routes {
		add(r)
	}
	return routes
}

// attachmentOf returns the attachment that the address ip has on this node, or would have if the node held it.
func (v *view) attachmentOf(ip netip.Addr) attachment {
	byHand := ""
	if v.isUnmanaged(ip) {
		byHand = v.linkOf(ip)
	}
	return attach(ip, v.subnetInfo(ip), v.networks.Get(), byHand)
}

// attachmentOn is attachmentOf for any node. Of another node, it knows the subnet and whether that is on a second card.
func (v *view) attachmentOn(node string, ip netip.Addr) attachment {
	if node == v.Cfg.NodeName {
		return v.attachmentOf(ip)
	}
	info := v.subnetInfo(ip)
	return attach(ip, info, v.publishedNetworks(node, ip, info), "")
}

// subnetInfo returns the SubnetInfo of the pool that ip comes from, or nil.
func (v *view) subnetInfo(ip netip.Addr) *v1beta1.SubnetInfo {
	tenant, found := v.tenantOf(ip)
	if !found {
		return nil
	}
	if pool := v.Pools.Get(poolOf(v.Egresses.Get(tenant.name), ip)); pool != nil {
		return pool.SubnetInfo
	}
	return nil
}

// poolOf returns the name of the pool from which eg has ip, or "" if there is none.
func poolOf(eg *v1beta1.Egress, ip netip.Addr) string {
	if eg == nil {
		return ""
	}
	for _, a := range eg.Spec.Addresses() {
		if have, err := boundary.ParseAddr(a.IP); err == nil && have == ip {
			return a.Pool
		}
	}
	return ""
}
