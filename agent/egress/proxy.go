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

// For direct server return, the holder of a Service's address has a proxy entry in place of the address itself, see
// pipeline.ProxyAddress. This concern treats such an entry as an address on the uplink. The kernel does not report
// proxy entries, so the Store says which ones the node has.

// isService reports whether the name of an Egress stands for a Service.
func isService(name string) bool { return strings.Contains(name, "/") }

// byProxy reports whether the node would hold an address by a proxy entry. A subnet of its own rules that out, because
// the other nodes have no route for their replies. So does a copy of the address, for which Linux ignores the entry.
func (v *view) byProxy(ip netip.Addr) bool {
	names := v.holders.Get(ip)
	isEgress := func(name string) bool { return !isService(name) }
	if !v.Cfg.ProxyAll || !slices.ContainsFunc(names, v.Direct.Has) || slices.ContainsFunc(names, isEgress) {
		return false
	}
	isCopy := func(link string) bool { return link != v.Cfg.Uplink }
	return v.subnetInfo(ip) == nil && !slices.ContainsFunc(v.View.Addresses.Get(ip), isCopy) && !v.HasLocalRoute(ip)
}

// deriveHeld keeps state.View.Held.
func (e *Egress) deriveHeld() {
	v, held := e.view, state.Of(e.env).Held
	reads.Each(v.ofServices.Table, netip.Addr.Compare, func(ip netip.Addr) {
		held.Put(ip, true, v.ofServices.Has(ip) && !v.byProxy(ip))
	})
}

// noteAddress brings a row of Addresses up to date.
func (v *view) noteAddress(ip netip.Addr) {
	links := slices.DeleteFunc(slices.Clone(v.View.Addresses.Peek(ip)), func(l string) bool { return l == ipvsLink })
	if len(links) == 0 && v.proxies[ip] {
		links = []string{v.Cfg.Uplink}
	}
	v.Addresses.Put(ip, links, len(links) > 0)
}

// restoreProxy takes an entry that an earlier agent has made.
func (v *view) restoreProxy(n host.Neighbour) {
	if n.Proxy && n.Link == v.Cfg.Uplink {
		v.proxies[n.IP] = true
		v.noteAddress(n.IP)
		v.found.Set(n.IP, n.Link)
		v.put.Set(n.IP, true)
	}
}

// followProxies notes which entries have been made or removed.
func (e *Egress) followProxies() {
	v := e.view
	store := e.env.Store
	if len(v.proxies) == 0 || e.proxiesSeen == store.Answers() {
		return
	}
	e.proxiesSeen = store.Answers()
	for _, ip := range slices.SortedFunc(maps.Keys(v.proxies), netip.Addr.Compare) {
		key := v.pipeline().ProxyNeighbour(ip).Key()
		had := v.proxies[ip]
		has := store.Known(key) != nil || (had && store.Leaving(key))
		v.proxies[ip] = has
		if !has && store.Wanted(key) == nil && !store.Leaving(key) && !v.byProxy(ip) {
			delete(v.proxies, ip)
		}
		if has != had {
			v.noteAddress(ip)
			e.addressChanged(datapath.AddressEvent{Addr: ip, Link: v.Cfg.Uplink, Present: has})
			e.env.Wake()
		}
	}
}
