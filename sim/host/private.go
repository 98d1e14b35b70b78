package host

import (
	"net/netip"

	"towtank/datapath/host"
	"towtank/internal/lib/private"
)

// The invariant checks reach this part with private.Of.
type netnsPart = private.Part[privateNetns]

// privateNetns has the methods of a Netns that are not for users.
type privateNetns struct{ ns *Netns }

// ForeignRoutes returns the routes to dst that other software has made eligible: for each of its policy rules up to
// maxPriority, the best route in the rule's table. A rule counts whatever mark, source or link it asks for, so a packet
// need not take any of these routes. The result does not depend on the rules and routes of the agent.
func (p privateNetns) ForeignRoutes(dst netip.Addr, maxPriority uint32) (routes []host.Route) {
	st := p.ns.ip[famIndex(dst)]
	for _, rule := range st.rules {
		table := st.tables[rule.Table]
		isForeign := rule.Proto != host.ProtoTowtank && rule.Table != host.TableLocal && !host.IsOurTable(rule.Table)
		coversDst := !rule.to.IsValid() || rule.to.Contains(dst)
		if table == nil || rule.Priority > maxPriority || !isForeign || !coversDst {
			continue
		}
		if r := table.lookup(dst, nil); r != nil && r.Type != typeThrow && r.Proto != host.ProtoTowtank {
			routes = append(routes, r.Route)
		}
	}
	return routes
}
