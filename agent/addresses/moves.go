package addresses

import (
	"cmp"
	"net/netip"
	"slices"

	"towtank/agent/addresses/handover"
	"towtank/agent/addresses/ownership"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/state"
)

// handoverAdapter implements handover.Addresses.
type handoverAdapter struct{ e *Addresses }

func (a handoverAdapter) IsOurs(ip netip.Addr) bool  { return a.e.view.isOurs(ip) }
func (a handoverAdapter) IsLocal(ip netip.Addr) bool { return a.e.view.isLocal(ip) }
func (a handoverAdapter) IsUp(ip netip.Addr) bool    { return a.e.status.isUp(ip) }

// HolderOf prefers a live holder to its expected successor, which has yet to copy the holder's connections.
func (a handoverAdapter) HolderOf(ip netip.Addr) string {
	v := a.e.view
	if holder := v.claimHolder.Get(ip); holder != "" && v.IsAlive(holder) {
		return holder
	}
	return v.likelyHolder(ip)
}

// history records which other nodes may have conntrack entries for an address, so that this node can copy them.
type history struct {
	// lastHolder is the last node that a claim or a status has named, or "" if there was none.
	lastHolder string
	// wasHeldHere is set if this agent process has had the address.
	wasHeldHere bool
	rival       rival
	// fetchedFrom is the rival whose connections were last fetched, and fetchedIn is owners.membersEpoch at that time.
	// Two nodes with different views both keep the address, and must not hand it over in a tight loop.
	fetchedFrom string
	fetchedIn   int
}

// rival is another node that may have held an address at the same time as this node.
type rival struct {
	node string
	// earlier is set if this node took the address over from the rival, so this node's connections are the newer ones.
	earlier bool
}

// noteRivalStatus handles an update of an Egress whose status.egressNode changed. If the status names another node for
// an address that this node has, both nodes may have held the address. The other node is then recorded, so that its
// connections can be copied. If egressNode was cleared, the node comes from the IPAssigned condition.
func (o *owners) noteRivalStatus(_ string, was, is *v1beta1.Egress, had, has bool) {
	if !had || !has || was.Status.EgressNode == is.Status.EgressNode {
		return
	}
	for _, ip := range state.EgressAddresses(is) {
		o.noteRival(ip, cmp.Or(is.Status.EgressNode, holderOf(assignedCondition(&is.Status))))
	}
}

func (o *owners) noteRivalClaim(ip netip.Addr, was, is boundary.Claim, _, _ bool) {
	if was.Holder != is.Holder {
		o.noteRival(ip, is.Holder)
	}
}

func (o *owners) noteRival(ip netip.Addr, node string) {
	if node == "" || node == o.Cfg.NodeName || o.roles.Peek(ip).phase < configuring {
		return
	}
	a := o.addresses[ip]
	isFetched := a.fetchedFrom == node && a.fetchedIn == o.membersEpoch
	if !isFetched && a.rival.node != node && o.handovers.Phase(ip) == handover.None {
		a.rival = rival{node: node}
		o.changed.Changed(ip)
	}
}

// noteHolder remembers the last known holder of the address ip, from the given claim or else from the status. If this
// node had the address when the agent started but another node is named, both may have held it. The other node is then
// recorded as a rival, so that its connections are copied.
func (o *owners) noteHolder(ip netip.Addr, claim boundary.Claim) {
	a := o.addresses[ip]
	isFirst := a.lastHolder == ""
	a.lastHolder = cmp.Or(o.observedHolder.Peek(ip), claim.Holder, a.lastHolder)
	if claim.Holder != "" {
		a.lastHolder = claim.Holder
	}
	if isFirst && o.roles.Peek(ip).phase == holding && a.lastHolder != o.Cfg.NodeName {
		a.rival = rival{node: a.lastHolder, earlier: !o.IsAlive(a.lastHolder)}
	}
}

// canFetch reports whether the connections of the address ip can be copied to this node.
func (o *owners) canFetch(ip netip.Addr) bool { return o.isUsedByEgress(ip) && o.handovers.Possible() }

// fetchFromLastHolder starts to copy the conntrack entries of the address ip, which this node is taking, from the node
// that held it last. It does nothing if there are no entries to copy, or if they cannot be copied.
func (o *owners) fetchFromLastHolder(ip netip.Addr) {
	a := o.addresses[ip]
	from := a.lastHolder
	isOnNode := o.Addresses.Holds(ip)
	switch {
	case from == "" || !o.canFetch(ip):
		return // An address that is new has no connections.
	case from == o.Cfg.NodeName && (isOnNode || a.wasHeldHere):
		return // An address that was last on this node has lost none.
	case from == o.Cfg.NodeName:
		from = "" // This node has rebooted.
	}
	if o.contactWith(from) == ownership.Gone && (o.isShuttingDown(from) || o.isOutOfService(from)) {
		from = "" // It still counts as a member, but its agent has stopped.
	}
	if !isOnNode || o.IsAlive(from) {
		// An address that is being written is not removed again for the copy.
		o.handovers.Take(ip, from, isOnNode || o.installed.Peek(ip))
	}
	if from != "" && !o.IsAlive(from) {
		a.rival = rival{node: from, earlier: true} // It may only be partitioned, and still be forwarding.
	}
}

// awaitsRival reports whether connections of the address ip have yet to be copied from a live node that may have held
// the address at the same time as this node. A holder waits for the copy before it overrides that node's claim, because
// the new claim makes that node drop the address.
func (o *owners) awaitsRival(ip netip.Addr) bool {
	node := o.addresses[ip].rival.node
	return node != "" && o.IsAlive(node) && o.canFetch(ip)
}

// fetchFromRival starts to copy the conntrack entries of the address ip from a node that may have held the address at
// the same time as this node. Call it only if awaitsRival is true.
func (o *owners) fetchFromRival(ip netip.Addr) {
	a := o.addresses[ip]
	other := a.rival
	a.rival = rival{}
	if other.earlier && o.cannotForward(other.node) {
		return // The rival has rebooted.
	}
	o.handovers.Cancel(ip)
	a.fetchedFrom = other.node
	a.fetchedIn = o.membersEpoch
	isOnNode := o.Addresses.Holds(ip)
	if other.earlier && isOnNode {
		o.handovers.TakeMissing(ip, other.node)
	} else {
		o.handovers.Take(ip, other.node, isOnNode || o.installed.Peek(ip))
	}
}

// cancelFetch stops copying connections of the address ip, which this node no longer holds or takes.
func (o *owners) cancelFetch(ip netip.Addr) {
	o.handovers.Cancel(ip)
	a := o.addresses[ip]
	a.history = history{lastHolder: a.lastHolder, wasHeldHere: a.wasHeldHere || o.Addresses.Holds(ip)}
}

// isUsedByEgress reports whether an Egress object uses the address ip. It is false if only Services use the address,
// although this package represents them as Egresses too.
func (v *view) isUsedByEgress(ip netip.Addr) bool {
	return slices.ContainsFunc(v.users.Get(ip), func(u user) bool { return !isService(u.name) })
}

// isMoving reports whether the connections of an Egress IP are being copied to or from this node. It is false for an
// address that the agent did not install, because the node itself may be reached through that address.
func (v *view) isMoving(ip netip.Addr) bool {
	isGiving := v.roles.Get(ip).expectsSuccessor && v.isUsedByEgress(ip) && v.handovers.Possible()
	return !v.isUnmanaged(ip) && (isGiving || v.handovers.Phase(ip) != handover.None)
}
