package addresses

import (
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/reads"
)

// owners decides which pool addresses this node holds. For each group of addresses, it calls ownership.Decide whenever
// an input changes, and carries out the decision. It writes the tables roles and assignedNode, and publishes this
// node's claims by gossip.
type owners struct {
	*view
	env     *concern.Env
	status  *statusUpdater
	routers *routers
	unsent  []boundary.Claim

	addresses map[netip.Addr]*address
	// changed makes the rule of an address run again, after a change to its state that the rule has not made itself.
	changed *reads.Watch[netip.Addr]
	rules   *reads.Rules[netip.Addr]
	// membersEpoch counts the changes of the gossip membership.
	membersEpoch int
}

// newOwners returns an owners that decides about each pool address whenever its inputs change. The caller must set the
// result's field status before the first decision.
func newOwners(env *concern.Env, v *view) *owners {
	s := env.State
	o := &owners{
		view:      v,
		env:       env,
		routers:   newRouters(env, v),
		addresses: map[netip.Addr]*address{},
		changed:   reads.NewWatch[netip.Addr](s.Graph),
	}
	s.Egresses.Follow(o.noteRivalStatus)
	v.Claims.Follow(o.noteRivalClaim)
	v.Claims.Follow(o.noteReportedClaim)
	o.rules = reads.Each(v.users, netip.Addr.Compare, o.reconcile)
	v.deriveGrants(s.Graph)
	reads.Each(v.Claims, netip.Addr.Compare, o.reviewClaim)
	v.installed.OnKey(o.rules.Requeue)
	return o
}

// reconcile decides whether this node should hold the address ip. It runs again whenever anything that it has read
// changes. The call for the first address of a group decides for the whole group.
func (o *owners) reconcile(ip netip.Addr) {
	g := o.groupOf(ip)
	switch {
	case g == nil:
		o.forget(ip)
	case g.ips[0] != ip:
		o.room.demands.Delete(ip)
		o.refusals.since.Delete(ip)
	case o.isSynced():
		o.newDecider(g).decide()
	}
}

// forget gives up the address ip and clears this node's state for it. Call it when no Egress has the address from a
// pool any more.
func (o *owners) forget(ip netip.Addr) {
	a := o.addresses[ip]
	if a == nil {
		return
	}
	if o.roles.Peek(ip).phase == holding {
		o.env.Log.Info("Released address", "address", ip, "reason", "no Egress or Service has it from a pool any more")
	}
	delete(o.status.moveReasons, ip)
	o.setRole(ip, role{})
	o.assignedNode.Delete(ip)
	o.room.demands.Delete(ip)
	o.refusals.forget(ip)
	a.stopTimers()
	*a = address{}
	// Keep the empty state until the address is gone, or it would count as inherited if an Egress asked for it again.
	if !o.installed.Holds(ip) {
		delete(o.addresses, ip)
	}
}

// setRole records r as this node's role for the address ip. When the node begins to configure the address, setRole
// starts to copy its conntrack entries from the last holder. When the node gives the address up, it cancels that copy.
func (o *owners) setRole(ip netip.Addr, r role) {
	was := o.roles.Peek(ip)
	o.roles.Put(ip, r, r.phase != standby)
	if r.expectsSuccessor {
		o.foundAtStart.Delete(ip) // The successor may announce the address.
	}
	switch {
	case was.phase < configuring && r.phase >= configuring:
		o.fetchFromLastHolder(ip)
		if !o.Addresses.Holds(ip) {
			o.addresses[ip].failedRemovals = 0
		}
	case was.phase >= configuring && r.phase < configuring:
		o.cancelFetch(ip)
		o.addresses[ip].unremovable.stop()
	}
	if was.phase != r.phase {
		o.status.newEpoch()
	}
}
