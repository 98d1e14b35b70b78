package egress

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/datapath/host"
)

// For direct server return, the holder of a Service's address has a proxy neighbour entry instead of the address itself
// (see pipeline.ProxyAddress). This concern treats such an entry as an address on the uplink. The kernel does not
// report proxy entries, so the concern reads them from the Store.

// isService reports whether an Egress name represents a Service. Such names have the form namespace/name.
func isService(name string) bool { return strings.Contains(name, "/") }

// usesProxyEntry reports whether this node would hold ip with a proxy entry. That requires proxyAll, and that only
// Services use ip, at least one with direct server return. A pool with its own subnet rules it out, because the other
// nodes have no route for their replies. So does a local copy of the address, which makes Linux ignore the entry.
func (v *view) usesProxyEntry(ip netip.Addr) bool {
	names := v.placedEgresses.Get(ip)
	isEgress := func(name string) bool { return !isService(name) }
	if !v.Cfg.ProxyAll || !slices.ContainsFunc(names, v.Direct.Has) || slices.ContainsFunc(names, isEgress) {
		return false
	}
	isCopy := func(link string) bool { return link != v.Cfg.Uplink }
	return v.subnetInfo(ip) == nil && !slices.ContainsFunc(v.View.Addresses.Get(ip), isCopy) && !v.HasLocalRoute(ip)
}

// deriveHeld registers the rule that maintains state.View.Held: the Service addresses that are placed on this node and
// do not use a proxy entry.
func (e *Egress) deriveHeld() {
	v, held := e.view, state.Of(e.env).Held
	reads.Each(v.serviceIPs.Table, netip.Addr.Compare, func(ip netip.Addr) {
		held.Put(ip, true, v.serviceIPs.Has(ip) && !v.usesProxyEntry(ip))
	})
}

// syncAddress recomputes the row of ip in v.Addresses from the node's addresses and proxy entries.
func (v *view) syncAddress(ip netip.Addr) {
	links := slices.DeleteFunc(slices.Clone(v.View.Addresses.Peek(ip)), func(l string) bool { return l == ipvsLink })
	if len(links) == 0 && v.hasProxyEntry[ip] {
		links = []string{v.Cfg.Uplink}
	}
	v.Addresses.Put(ip, links, len(links) > 0)
}

// restoreProxy adopts n if it is a proxy entry that an earlier agent process created on the uplink.
func (v *view) restoreProxy(n host.Neighbour) {
	if n.Proxy && n.Link == v.Cfg.Uplink {
		v.hasProxyEntry[n.IP] = true
		v.syncAddress(n.IP)
		v.foundAtStart.Set(n.IP, n.Link)
		v.installed.Set(n.IP, true)
	}
}

// followProxies reads from the Store which proxy entries were added or removed, and handles each change like an address
// event.
func (e *Egress) followProxies() {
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
