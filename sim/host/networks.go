package host

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/networks"
)

// Networks returns the subnets and routes that other software has configured in the namespace.
func (n *Netns) Networks() datapath.NetworksEvent { return n.readNetworks() }

func (n *Netns) readNetworks() datapath.NetworksEvent {
	var addresses []host.Address
	for _, l := range n.byIndex {
		for _, a := range slices.Concat(l.addrs[ipv4], l.addrs[ipv6]) {
			addresses = append(addresses, a.Address)
		}
	}
	var routes []host.Route
	for _, anywhere := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		tables := n.ip[famIndex(anywhere)].tables
		for _, id := range slices.Sorted(maps.Keys(tables)) {
			if id == host.TableLocal || host.IsOurTable(id) {
				continue
			}
			for _, byAddress := range tables[id].byLen {
				for _, dst := range slices.SortedFunc(maps.Keys(byAddress), netip.Addr.Compare) {
					for _, r := range byAddress[dst] {
						routes = append(routes, r.Route)
					}
				}
			}
		}
	}
	return networks.Of(addresses, routes)
}

// emitNetworks sends a datapath.NetworksEvent if the subnets or the routes have changed since the last one.
// It also calls emitRouteChanges. Call it after each change by other software.
func (n *Netns) emitNetworks() {
	if n.cfg.Events == nil {
		return
	}
	if e := n.readNetworks(); !e.Equal(n.networks) {
		n.networks = e
		n.emitEvent(e)
	}
	n.emitRouteChanges()
}

// HostRouteGateway returns the gateway of the main table's route by the named link to the single address dst. The
// result is invalid if there is no such route.
func (n *Netns) HostRouteGateway(dst netip.Addr, link string) netip.Addr {
	for _, r := range n.ip[famIndex(dst)].table(host.TableMain).bucket(netip.PrefixFrom(dst, dst.BitLen())) {
		if r.Dev == link {
			return r.Via
		}
	}
	return netip.Addr{}
}
