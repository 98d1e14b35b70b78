package services

import (
	"net/netip"
	"slices"

	"towtank/agent/reads"
	"towtank/agent/unit"
	"towtank/datapath"
)

// markServed signals that this node may now assign a Service's address from an ExternalIPPool to a network device. It
// does so by copying the address from state.View.Held, the addresses that this node should hold, to state.View.Served.
// An address qualifies once the host has the routes and netfilter rules for all Service ports that use it.
//
// markServed does not wait for flows: they are written in the same batch, or the switch is disconnected. It also does
// not wait for a Service port whose objects failed to install, because other ports need the address.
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
			s.env.Served.Set(ip, true)
		}
	}
}
