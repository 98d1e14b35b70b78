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

// Of returns the subnets of the given addresses, and the default routes among the given routes. It leaves out the
// objects of Towtank, and addresses that say nothing about a network: single and link-local ones, and those on lo.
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
	slices.SortStableFunc(defaults, func(a, b host.Route) int {
		return cmp.Or(cmp.Compare(tableOrder(a), tableOrder(b)), cmp.Compare(a.Metric, b.Metric))
	})
	for _, r := range defaults {
		route := datapath.DefaultRoute{Link: r.Dev, IPv6: r.Dst.Addr().Is6(), Router: r.Via}
		e.DefaultRoutes = append(e.DefaultRoutes, route)
	}
	return e
}

// tableOrder returns a sort key that puts the main table before all others.
func tableOrder(r host.Route) uint32 {
	if r.Table == host.TableMain {
		return 0
	}
	return r.Table
}
