package services

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/internal/holding"
	"towtank/datapath"
)

// wanted has the host's rules made for an address that this node is to hold, before it is there.
func (s *Services) wanted(e holding.Wanted) {
	if e.Here {
		s.held[e.Addr], s.waiting[e.Addr] = true, true
	} else {
		delete(s.held, e.Addr)
		delete(s.waiting, e.Addr)
	}
	s.withAddress(e.Addr)
}

// Advance says of which waiting addresses the host has the rules now, at the end of every turn. Flows are not waited
// for: they are in the same Change, or the switch is away.
func (s *Services) Advance() {
	if len(s.waiting) == 0 {
		return
	}
	behind := func(unit string) bool {
		return !s.env.IsClean(unit) ||
			s.env.Store.UnitPending(unit, datapath.KindRoute, datapath.KindIPSetEntry, datapath.KindIPTables)
	}
	for _, ip := range slices.SortedFunc(maps.Keys(s.waiting), netip.Addr.Compare) {
		if !slices.ContainsFunc(s.claims.at[ip],
			func(key string) bool { return slices.ContainsFunc(s.units[key], behind) }) {
			s.release(ip)
		}
	}
}

// release lets those of some addresses come to the node that wait for that.
func (s *Services) release(ips ...netip.Addr) {
	for _, ip := range ips {
		if s.waiting[ip] {
			delete(s.waiting, ip)
			s.env.Tell(holding.Served{Addr: ip})
		}
	}
}
