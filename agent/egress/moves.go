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

// handoverAdapter implements handover.Addresses.
type handoverAdapter struct{ e *Egress }

func (a handoverAdapter) IsOurs(ip netip.Addr) bool { return a.e.view.isOurs(ip) }
func (a handoverAdapter) IsUp(ip netip.Addr) bool   { return a.e.status.isUp(ip) }

func (a handoverAdapter) HolderOf(ip netip.Addr) string { return a.e.view.likelyHolder(ip) }

// moveHistory remembers where Egress IPs were before, so that followMoves can copy their connections from the right
// node.
type moveHistory struct {
	// assignedNode and nearestIPs are copies of the view's tables from the previous run.
	assignedNode map[netip.Addr]string
	nearestIPs   map[string][]netip.Addr
	// lastHolder maps an address to the last node on which it was placed, or to "" if there was none. This node is
	// recorded only after it has held the address and lost it.
	lastHolder map[netip.Addr]string
	// rivals maps an address of this node to another node that may also have held it during a partition.
	rivals reads.Mutable[netip.Addr, rival]
	// fetched maps an address to the rival whose connections were fetched since the membership last changed. Two nodes
	// with different views both keep the address, and must not hand it over in a tight loop.
	fetched map[netip.Addr]string
}

// rival is another node that may have held an address at the same time as this node.
type rival struct {
	node string
	// earlier is set if this node took the address over from the rival, so this node's connections are the newer ones.
	earlier bool
}

// noteRivalStatus handles an update of an Egress whose status.egressNode changed. If the status names another node for
// an address that is assigned to this node, both nodes may have held the address. The other node is then recorded, so
// that its connections can be copied. If egressNode was cleared, the node comes from the IPAssigned condition.
func (e *Egress) noteRivalStatus(_ string, was, is *v1beta1.Egress, had, has bool) {
	if !had || !has || was.Status.EgressNode == is.Status.EgressNode {
		return
	}
	for _, ip := range state.EgressAddresses(is) {
		e.noteRival(ip, cmp.Or(is.Status.EgressNode, holderOf(assignedCondition(&is.Status))))
	}
}

func (e *Egress) noteRivalClaim(ip netip.Addr, was, is boundary.Claim, _, _ bool) {
	if was.Holder != is.Holder {
		e.noteRival(ip, is.Holder)
	}
}

func (e *Egress) noteRival(ip netip.Addr, node string) {
	me := e.env.Cfg.NodeName
	if node != "" && node != me && e.view.assignedNode.Peek(ip) == me && e.view.handovers.Phase(ip) == handover.None &&
		e.moves.rivals.Peek(ip).node != node && e.moves.fetched[ip] != node {
		e.moves.rivals.Set(ip, rival{node: node})
	}
}

// fetchConnections starts to copy the conntrack entries of an Egress IP to this node, if another node may have some. If
// justAssigned is true, the address has just been assigned to this node, and the entries come from the node that held
// it before. If justAssigned is false, they come from a node that may have held the address during a partition, once
// that node is alive.
func (e *Egress) fetchConnections(ip netip.Addr, justAssigned bool) {
	v := e.view
	me := e.env.Cfg.NodeName
	onNode := v.Addresses.Holds(ip)
	other := e.moves.rivals.Get(ip)
	stays := onNode || v.installed.Peek(ip) // an address that is being written is not removed again for the copy
	if !justAssigned {
		if v.IsAlive(other.node) {
			e.moves.rivals.Delete(ip)
			if cannotForward(v.View, other.node) && other.earlier {
				return // The rival has rebooted.
			}
			v.handovers.Cancel(ip)
			e.claims.renew(ip)
			e.moves.fetched[ip] = other.node
			if other.earlier && onNode {
				v.handovers.TakeMissing(ip, other.node)
			} else {
				v.handovers.Take(ip, other.node, stays)
			}
		}
		return
	}
	from, known := e.moves.lastHolder[ip]
	switch named := v.observedHolder.Peek(ip); {
	case named == me:
		known = true // If the address is not on this node, this node has rebooted.
	case v.IsAlive(named), !known && named != "":
		from = named
		known = true
	}
	// An address that is new has no connections, and one that was last on this node has lost none.
	if known && from != me && (!onNode || v.IsAlive(from)) {
		v.handovers.Take(ip, from, stays)
	}
	// The old holder may only be partitioned, and still be forwarding.
	if known && from != me && from != "" && !v.IsAlive(from) {
		e.moves.rivals.Set(ip, rival{node: from, earlier: true})
	}
}

// followMoves reacts to changes in the assignment of Egress IPs to nodes. It starts to copy the connections of an
// address that moves to this node, and cancels the copy if the address moves away. If this node's Pods switch away from
// a pool address, it has their TCP connections through that address reset, so that they do not hang.
func (e *Egress) followMoves() {
	v := e.view
	me := e.env.Cfg.NodeName
	was := e.moves.assignedNode
	wasChosen := e.moves.nearestIPs
	e.moves.assignedNode, e.moves.nearestIPs = maps.Clone(v.assignedNode.All()), maps.Clone(v.nearestIPs.All())
	for _, ip := range slices.SortedFunc(maps.Keys(was), netip.Addr.Compare) {
		if was[ip] == me && v.assignedNode.Get(ip) != me {
			v.handovers.Cancel(ip)
			e.moves.rivals.Delete(ip)
			delete(e.moves.fetched, ip)
			if v.Addresses.Holds(ip) {
				e.moves.lastHolder[ip] = me
			}
		}
	}
	holders := map[netip.Addr]string{}
	for _, ip := range reads.Keys(v.assignedNode.Keyed, netip.Addr.Compare) {
		holders[ip] = e.moves.lastHolder[ip]
		if node := v.assignedNode.Get(ip); node != me {
			holders[ip] = cmp.Or(node, holders[ip])
		} else if v.isUsedByEgress(ip) && v.handovers.Possible() {
			e.fetchConnections(ip, was[ip] != me)
		}
	}
	e.moves.lastHolder = holders
	var abandoned []netip.Addr
	for _, name := range slices.Sorted(maps.Keys(wasChosen)) {
		for _, ip := range wasChosen[name] {
			if v.assignedNode.Has(ip) && !slices.Contains(v.nearestIPs.Get(name), ip) {
				abandoned = append(abandoned, ip)
			}
		}
	}
	if len(abandoned) > 0 && v.handovers.Possible() {
		v.handovers.Abandon(abandoned)
	}
}

// isUsedByEgress reports whether an Egress object uses the address ip. It is false if only Services use the address,
// although this package represents them as Egresses too.
func (v *view) isUsedByEgress(ip netip.Addr) bool {
	return slices.ContainsFunc(v.placedEgresses.Get(ip), func(name string) bool {
		return !serviceip.IsService(v.Egresses.Get(name))
	})
}

// isMoving reports whether the connections of an Egress IP are being copied to or from this node. It is false for an
// address that the agent did not install, because the node itself may be reached through that address.
func (v *view) isMoving(ip netip.Addr) bool {
	return !v.isUnmanaged(ip) &&
		(v.handovers.Phase(ip) != handover.None || (v.isRetained(ip) && v.isUsedByEgress(ip) && v.handovers.Possible()))
}
