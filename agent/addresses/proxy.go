package addresses

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/reads"
	"towtank/datapath"
	"towtank/datapath/host"
)

// For direct server return, the holder of a Service's address has a proxy neighbour entry instead of the address itself
// (see pipeline.ProxyAddress). This concern treats such an entry as an address on the uplink. The kernel does not
// report proxy entries, so the concern reads them from the Store.

// isService reports whether an Egress name represents a Service. Such names have the form namespace/name.
func isService(name string) bool { return strings.Contains(name, "/") }

// usesProxyEntry reports whether this node would hold the address ip with a proxy neighbour entry, instead of adding it
// to an interface. All of the following must be true:
//   - proxyAll is on;
//   - only Services use the address, and at least one of them uses direct server return;
//   - the address is not in a subnet of its pool or of a second card, from which the other nodes could not route their
//     replies;
//   - the node has no local route for the address and no copy on another link than the uplink, because Linux would then
//     ignore the entry.
func (v *view) usesProxyEntry(ip netip.Addr) bool {
	names := v.placedEgresses.Get(ip)
	isEgress := func(name string) bool { return !isService(name) }
	if !v.Cfg.ProxyAll || !slices.ContainsFunc(names, v.Direct.Has) || slices.ContainsFunc(names, isEgress) {
		return false
	}
	isCopy := func(link string) bool { return link != v.Cfg.Uplink }
	isOnUplink := v.subnetInfo(ip) == nil && !v.attachmentOf(ip).isSecondCard
	return isOnUplink && !slices.ContainsFunc(v.View.Addresses.Get(ip), isCopy) && !v.HasLocalRoute(ip)
}

// deriveHeld keeps the table state.View.Held up to date. That table has the Service addresses that this node holds or
// is taking, except those for which the node uses a proxy neighbour entry.
func (e *Addresses) deriveHeld() {
	v, held := e.view, e.env.Held
	reads.Each(v.serviceIPs.Table, netip.Addr.Compare, func(ip netip.Addr) {
		held.Put(ip, true, v.serviceIPs.Has(ip) && !v.usesProxyEntry(ip))
	})
}

// syncAddress updates the list of links that have the address ip in v.Addresses. It ignores kube-proxy's IPVS link. If
// no link has the address, a proxy neighbour entry counts as an address on the uplink.
func (v *view) syncAddress(ip netip.Addr) {
	links := slices.DeleteFunc(slices.Clone(v.View.Addresses.Peek(ip)), func(l string) bool { return l == ipvsLink })
	if len(links) == 0 && v.hasProxyEntry[ip] {
		links = []string{v.Cfg.Uplink}
	}
	v.Addresses.Put(ip, links, len(links) > 0)
}

// restoreProxy adopts the neighbour entry n as an address that an earlier agent process installed, if it is a proxy
// entry on the uplink.
func (v *view) restoreProxy(n host.Neighbour) {
	if n.Proxy && n.Link == v.Cfg.Uplink {
		v.hasProxyEntry[n.IP] = true
		v.syncAddress(n.IP)
		v.foundAtStart.Set(n.IP, n.Link)
		v.installed.Set(n.IP, true)
	}
}

// followProxies handles each added or removed proxy neighbour entry like an address that appeared on or left the
// uplink. The kernel does not report such changes, so it reads them from the agent's record of installed objects.
func (e *Addresses) followProxies() {
	v := e.view
	store := e.env.Store
	if len(v.hasProxyEntry) == 0 || e.proxiesSeen == store.Answers() {
		return
	}
	e.proxiesSeen = store.Answers()
	for _, ip := range slices.SortedFunc(maps.Keys(v.hasProxyEntry), netip.Addr.Compare) {
		key := v.pipeline().ProxyNeighbour(ip).Key()
		had := v.hasProxyEntry[ip]
		has := store.Known(key) != nil || (had && store.Leaving(key))
		v.hasProxyEntry[ip] = has
		if !has && store.Wanted(key) == nil && !store.Leaving(key) && !v.usesProxyEntry(ip) {
			delete(v.hasProxyEntry, ip)
		}
		if has != had {
			v.syncAddress(ip)
			e.addressChanged(datapath.AddressEvent{Addr: ip, Link: v.Cfg.Uplink, Present: has})
			e.env.Wake()
		}
	}
}
