package egress

import (
	"net/netip"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
)

// owners decides which pool addresses this node holds. One rule for each group gathers the situation, asks
// ownership.Decide, and carries out the decision. Its results are the tables roles and assignedNode, and claims.
type owners struct {
	*view
	env    *tables.Env
	status *statusUpdater
	// publish sends claims by gossip. It is nil if the agent was started without that seam.
	publish func([]boundary.Claim)
	unsent  []boundary.Claim

	addresses map[netip.Addr]*address
	// changed makes the rule of an address run again, after a change to its state that the rule has not made itself.
	changed *reads.Watch[netip.Addr]
	rules   *reads.Rules[netip.Addr]
	// scheduled has the place of each address by the rules of earlier releases; see legacy.go.
	scheduled reads.Mutable[netip.Addr, string]
	// membersEpoch counts the changes of the gossip membership.
	membersEpoch int
}

// newOwners registers the rules that decide about addresses. The caller must set the field status before they run.
func newOwners(env *tables.Env, v *view) *owners {
	s := state.Of(env)
	o := &owners{
		view:      v,
		env:       env,
		publish:   s.Claim,
		addresses: map[netip.Addr]*address{},
		changed:   reads.NewWatch[netip.Addr](s.Graph),
		scheduled: reads.NewTable[netip.Addr, string](s.Graph),
	}
	s.Egresses.Follow(o.noteRivalStatus)
	v.Claims.Follow(o.noteRivalClaim)
	o.deriveSchedule(s.Graph)
	o.rules = reads.Each(v.users, netip.Addr.Compare, o.reconcile)
	v.deriveGrants(s.Graph)
	reads.Each(v.Claims, netip.Addr.Compare, o.releaseIfUnused)
	v.installed.OnKey(o.rules.Requeue)
	return o
}

// reconcile is the rule of the address ip. The rule of a group's first address decides for the whole group.
func (o *owners) reconcile(ip netip.Addr) {
	g := o.groupOf(ip)
	switch {
	case g == nil:
		o.forget(ip)
	case g.ips[0] != ip:
		o.room.demands.Delete(ip)
		o.refusals.since.Delete(ip)
	case o.isSynced():
		d := o.newDecider(g)
		d.decide()
		if o.phaseOf(ip) != d.phase {
			o.rules.Requeue(ip) // A rule is not notified of its own writes.
		}
	}
}

// forget drops the address ip, which no Egress has from a pool.
func (o *owners) forget(ip netip.Addr) {
	a := o.addresses[ip]
	if a == nil {
		return
	}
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

// setRole records the role of this node for the address ip, and starts or cancels the copy of its connections.
func (o *owners) setRole(ip netip.Addr, r role) {
	was := o.roles.Peek(ip)
	o.roles.Put(ip, r, r.phase != standby)
	if r.expectsSuccessor {
		o.foundAtStart.Delete(ip) // The successor may announce the address.
	}
	switch {
	case was.phase < configuring && r.phase >= configuring:
		o.fetchFromLastHolder(ip)
	case was.phase >= configuring && r.phase < configuring:
		o.cancelFetch(ip)
	}
	if was.phase != r.phase {
		o.status.newEpoch()
	}
}
