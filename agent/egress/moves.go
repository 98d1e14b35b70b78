package egress

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/internal/handover"
	"towtank/agent/serviceip"
)

// forHandovers implements handover.Addresses.
type forHandovers struct{ e *Egress }

func (a forHandovers) IsOurs(ip netip.Addr) bool { return a.e.view.isOurs(ip) }
func (a forHandovers) IsUp(ip netip.Addr) bool   { return a.e.status.isUp(ip) }

// followMoves derives the handovers from the changes of the placement.
func (e *Egress) followMoves() {
	v, me := e.view, e.env.Cfg.NodeName
	was, wasChosen := e.before.nodes, e.before.chosen
	e.before.nodes, e.before.chosen = maps.Clone(v.nodes.All()), maps.Clone(v.chosen.All())
	for _, ip := range slices.SortedFunc(maps.Keys(was), netip.Addr.Compare) {
		if was[ip] == me && v.nodes.Get(ip) != me {
			v.handovers.Cancel(ip)
		}
	}
	if !v.handovers.Possible() {
		return
	}
	for _, ip := range v.nodes.Keys(netip.Addr.Compare) {
		from, known := was[ip]
		if v.nodes.Get(ip) != me || from == me || !v.hasPods(ip) {
			continue
		}
		if named := v.reported.Peek(ip); named != me && (v.IsAlive(named) || !known && named != "") {
			from, known = named, true
		}
		// An address that is new has no connections, and one that has stayed on the node has lost none.
		if onNode := v.Addresses.Holds(ip); known && (!onNode || v.IsAlive(from)) {
			v.handovers.Take(ip, from, onNode)
		}
	}
	var abandoned []netip.Addr
	for _, name := range slices.Sorted(maps.Keys(wasChosen)) {
		for _, ip := range wasChosen[name] {
			if v.nodes.Has(ip) && !slices.Contains(v.chosen.Get(name), ip) {
				abandoned = append(abandoned, ip)
			}
		}
	}
	if len(abandoned) > 0 {
		v.handovers.Abandon(abandoned)
	}
}

// hasPods reports whether an address is that of an Egress, and not only that of a Service.
func (v *view) hasPods(ip netip.Addr) bool {
	return slices.ContainsFunc(v.holders.Get(ip), func(name string) bool {
		return !serviceip.IsService(v.Egresses.Get(name))
	})
}

// moving reports whether the connections of an address are on their way to this node, or from it. An address by which
// the node itself may be reached is left alone.
func (v *view) moving(ip netip.Addr) bool {
	return !v.byHand(ip) &&
		(v.handovers.Phase(ip) != handover.None || v.keeps(ip) && v.hasPods(ip) && v.handovers.Possible())
}
