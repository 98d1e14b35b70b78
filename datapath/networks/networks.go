// Package networks derives a datapath.NetworksEvent from the addresses and routes of a node. The Linux driver and the
// simulator share it.
package networks

import (
	"cmp"
	"slices"
	"strings"

	"towtank/datapath"
	"towtank/datapath/host"
)

// The route protocols of linux/rtnetlink.h with which administrators and network managers configure a link.
const protoBoot, protoStatic, protoRA, protoDHCP = 3, 4, 9, 16

// IsStatic reports whether a route with the given protocol is part of a link's configuration. The routes of a routing
// daemon are not, and there may be too many of them to follow.
func IsStatic(proto uint8) bool {
	return proto == protoBoot || proto == protoStatic || proto == protoRA || proto == protoDHCP
}

// Of returns the subnets of the given addresses, and the default and static routes among the given routes. It leaves
// out the objects of Towtank, and addresses that say nothing about a network: single and link-local ones, and those on
// lo.
func Of(addresses []host.Address, routes []host.Route) (e datapath.NetworksEvent) {
	for _, a := range addresses {
		isSubnet := a.Prefix.Addr().IsGlobalUnicast() && !a.Prefix.IsSingleIP()
		if isSubnet && a.Proto != host.ProtoTowtank && a.Link != "" && a.Link != "lo" {
			e.Subnets = append(e.Subnets, datapath.LinkSubnet{Link: a.Link, Prefix: a.Prefix.Masked()})
		}
	}
	slices.SortFunc(e.Subnets, func(a, b datapath.LinkSubnet) int {
		return cmp.Or(strings.Compare(a.Link, b.Link), a.Prefix.Compare(b.Prefix))
	})
	e.Subnets = slices.Compact(e.Subnets)

	var defaults []host.Route
	for _, r := range routes {
		if r.Dst.Bits() == 0 && r.Proto != host.ProtoTowtank && r.Dev != "" && r.Dev != "lo" {
			defaults = append(defaults, r)
		}
	}
	slices.SortStableFunc(defaults, compareRank)
	for _, r := range defaults {
		route := datapath.DefaultRoute{Link: r.Dev, IPv6: r.Dst.Addr().Is6(), Router: r.Via}
		e.DefaultRoutes = append(e.DefaultRoutes, route)
	}
	e.Routes = staticRoutes(routes, e)
	return e
}

// staticRoutes returns the best static route to each destination, for each link that has a default route in e.
func staticRoutes(routes []host.Route, e datapath.NetworksEvent) (list []datapath.LinkRoute) {
	var static []host.Route
	for _, r := range routes {
		isUnicast := r.Type == host.RouteUnicast && r.Table != host.TableLocal && !r.Dst.Addr().IsMulticast()
		// An IPv4 route through an IPv6 router is read without its next hop.
		isComplete := r.Via.IsValid() || r.Scope == "link" || r.Dst.Addr().Is6()
		isConnected := slices.Contains(e.Subnets, datapath.LinkSubnet{Link: r.Dev, Prefix: r.Dst})
		usesLink := func(d datapath.DefaultRoute) bool { return d.Link == r.Dev }
		hasDefault := slices.ContainsFunc(e.DefaultRoutes, usesLink)
		if IsStatic(r.Proto) && r.Dst.Bits() > 0 && isUnicast && isComplete && !isConnected && hasDefault {
			static = append(static, r)
		}
	}
	slices.SortStableFunc(static, func(a, b host.Route) int {
		return cmp.Or(strings.Compare(a.Dev, b.Dev), a.Dst.Compare(b.Dst), compareRank(a, b))
	})
	static = slices.CompactFunc(static, func(a, b host.Route) bool { return a.Dev == b.Dev && a.Dst == b.Dst })
	for _, r := range static {
		list = append(list, datapath.LinkRoute{Link: r.Dev, Dst: r.Dst, Router: r.Via, Onlink: r.Onlink})
	}
	return list
}

// compareRank orders routes to the same destination, the preferred one first.
func compareRank(a, b host.Route) int {
	return cmp.Or(cmp.Compare(tableOrder(a), tableOrder(b)), cmp.Compare(a.Metric, b.Metric))
}

// tableOrder returns a sort key that puts the main table before all others.
func tableOrder(r host.Route) uint32 {
	if r.Table == host.TableMain {
		return 0
	}
	return r.Table
}
