package services

import (
	"net/netip"
	"slices"

	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/internal/agent/unit"
)

// markServed records which Service pool addresses this node may now configure, by copying them from state.View.Held to
// state.View.Served. An address qualifies once the host has the routes and netfilter rules for all its Service ports.
//
// markServed does not wait for flows: they are written in the same batch, or the switch is disconnected. It does not
// wait for a port that the node rejected either, because other ports need the address.
func (s *Services) markServed() {
	if s.view.Held.Len() == s.view.Served.Len() {
		return
	}
	behind := func(port unit.Port) bool {
		name := unit.ServicePort.Of(port)
		return !s.env.IsClean(name) || (!s.renderer.refusals.Has(name) &&
			s.env.Store.UnitPending(name, datapath.KindRoute, datapath.KindIPSetEntry, datapath.KindIPTables))
	}
	for _, ip := range reads.Keys(s.view.Held.Keyed, netip.Addr.Compare) {
		if !slices.ContainsFunc(s.renderer.claims.byExternalIP.Get(ip), func(key string) bool {
			return slices.ContainsFunc(portsOf(s.view.Cfg, key, s.view.Services.Get(key)), behind)
		}) {
			state.Of(s.env).Served.Set(ip, true)
		}
	}
}
