package egress

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/internal/handover"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/serviceip"
)

// forHandovers implements handover.Addresses.
type forHandovers struct{ e *Egress }

func (a forHandovers) IsOurs(ip netip.Addr) bool { return a.e.view.isOurs(ip) }
func (a forHandovers) IsUp(ip netip.Addr) bool   { return a.e.status.isUp(ip) }

func (a forHandovers) HolderOf(ip netip.Addr) string { return a.e.view.holderOf(ip) }

// past is what followMoves remembers.
type past struct {
	// nodes and chosen are those tables as it saw them last.
	nodes  map[netip.Addr]string
	chosen map[string][]netip.Addr
	// holders has the last node on which each address was placed, "" if there was none. This node counts only once
	// it has had the address and lost it.
	holders map[netip.Addr]string
	// rivals has the nodes that may have held an address of this one while the two could not hear each other.
	rivals reads.Mutable[netip.Addr, rival]
	// fetched has the rivals whose connections were fetched since the members last changed. Two nodes whose views
	// differ both keep the address, and must not hand it over without a pause.
	fetched map[netip.Addr]string
}

// rival is another holder of an address.
type rival struct {
	node string
	// earlier is set if this node took the address from it, so that this node's connections are the newer ones.
	earlier bool
}

// noteRivalStatus follows the statuses. The condition still names a holder that has taken its name back.
func (e *Egress) noteRivalStatus(_ string, was, is *v1beta1.Egress, had, has bool) {
	if !had || !has || was.Status.EgressNode == is.Status.EgressNode {
		return
	}
	for _, ip := range state.EgressAddresses(is) {
		e.noteRival(ip, cmp.Or(is.Status.EgressNode, holderOf(assigned(&is.Status))))
	}
}

func (e *Egress) noteRivalClaim(ip netip.Addr, was, is boundary.Claim, _, _ bool) {
	if was.Holder != is.Holder {
		e.noteRival(ip, is.Holder)
	}
}

func (e *Egress) noteRival(ip netip.Addr, node string) {
	me := e.env.Cfg.NodeName
	if node != "" && node != me && e.view.nodes.Peek(ip) == me && e.view.handovers.Phase(ip) == handover.None &&
		e.before.rivals.Peek(ip).node != node && e.before.fetched[ip] != node {
		e.before.rivals.Set(ip, rival{node: node})
	}
}

// arrive fetches the connections of an address that is placed on this node, if another node may have some.
func (e *Egress) arrive(ip netip.Addr, newly bool) {
	v := e.view
	me := e.env.Cfg.NodeName
	onNode := v.Addresses.Holds(ip)
	other := e.before.rivals.Get(ip)
	stays := onNode || v.put.Peek(ip) // an address that is being written is not removed again for the copy
	if !newly {
		if v.IsAlive(other.node) {
			e.before.rivals.Delete(ip)
			if unable(v.View, other.node) && other.earlier {
				return // it has booted
			}
			v.handovers.Cancel(ip)
			e.claims.renew(ip)
			e.before.fetched[ip] = other.node
			if other.earlier && onNode {
				v.handovers.TakeMissing(ip, other.node)
			} else {
				v.handovers.Take(ip, other.node, stays)
			}
		}
		return
	}
	from, known := e.before.holders[ip]
	switch named := v.owners.Peek(ip); {
	case named == me:
		known = true // if the address is not on the node, the node has booted
	case v.IsAlive(named), !known && named != "":
		from = named
		known = true
	}
	// An address that is new has no connections, and one that was last on this node has lost none.
	if known && from != me && (!onNode || v.IsAlive(from)) {
		v.handovers.Take(ip, from, stays)
	}
	if known && from != me && from != "" && !v.IsAlive(from) { // it may only be cut off, and go on forwarding
		e.before.rivals.Set(ip, rival{node: from, earlier: true})
	}
}

// followMoves derives the handovers from the changes of the placement.
func (e *Egress) followMoves() {
	v := e.view
	me := e.env.Cfg.NodeName
	was := e.before.nodes
	wasChosen := e.before.chosen
	e.before.nodes, e.before.chosen = maps.Clone(v.nodes.All()), maps.Clone(v.chosen.All())
	for _, ip := range slices.SortedFunc(maps.Keys(was), netip.Addr.Compare) {
		if was[ip] == me && v.nodes.Get(ip) != me {
			v.handovers.Cancel(ip)
			e.before.rivals.Delete(ip)
			delete(e.before.fetched, ip)
			if v.Addresses.Holds(ip) {
				e.before.holders[ip] = me
			}
		}
	}
	holders := map[netip.Addr]string{}
	for _, ip := range reads.Keys(v.nodes.Keyed, netip.Addr.Compare) {
		holders[ip] = e.before.holders[ip]
		if node := v.nodes.Get(ip); node != me {
			holders[ip] = cmp.Or(node, holders[ip])
		} else if v.hasPods(ip) && v.handovers.Possible() {
			e.arrive(ip, was[ip] != me)
		}
	}
	e.before.holders = holders
	var abandoned []netip.Addr
	for _, name := range slices.Sorted(maps.Keys(wasChosen)) {
		for _, ip := range wasChosen[name] {
			if v.nodes.Has(ip) && !slices.Contains(v.chosen.Get(name), ip) {
				abandoned = append(abandoned, ip)
			}
		}
	}
	if len(abandoned) > 0 && v.handovers.Possible() {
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
		(v.handovers.Phase(ip) != handover.None || (v.keeps(ip) && v.hasPods(ip) && v.handovers.Possible()))
}
