package egress

import (
	"cmp"
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/ownership"
	"towtank/agent/internal/reads"
)

// A node claims a pool address once it forwards traffic for it. Claims reach all agents by gossip, and the one with the
// highest term determines the holder, even without the API server. If there is no claim, the status is used instead:
// all agents may have restarted, or some may run an earlier release.

// deriveHolders registers the rules that track which node holds each Egress IP. The table claimHolder has the working
// node that claims the address by gossip. The table observedHolder has the same node, or else the node that an Egress
// status names.
func (v *view) deriveHolders() {
	update := func(ip netip.Addr) {
		claim := v.Claims.Get(ip)
		holder := claim.Holder
		isHeld := holder != "" && claim.Grade != boundary.GradeVacant && v.mayBeHolding(holder)
		if !isHeld || v.Gossip().WithoutClaims {
			holder = ""
		}
		v.claimHolder.Put(ip, holder, holder != "")
		holder = cmp.Or(holder, v.statusHolder.Get(ip))
		v.observedHolder.Put(ip, holder, holder != "")
	}
	reads.Each(v.Claims, netip.Addr.Compare, update)
	reads.Each(v.statusHolder, netip.Addr.Compare, update)
}

// mayBeHolding reports whether the named node is a live member, or keeps its addresses although its agent is down.
func (v *view) mayBeHolding(node string) bool {
	return v.IsAlive(node) || v.contactWith(node) == ownership.Silent
}

// reclaimAfter is the shortest time between two claims with which a holder overrides those of a rival. Without it, two
// nodes that disagree, or consider each other dead, would override each other in a tight loop.
const reclaimAfter = 5 * time.Second

// latestClaim returns the highest claim for the address ip. That includes a claim that this node has just published,
// and that the gossip has not reported yet.
func (o *owners) latestClaim(ip netip.Addr) boundary.Claim {
	a := o.addresses[ip]
	if a.sentRecently.hasRung {
		a.sentRecently.stop()
		a.sent = boundary.Claim{}
		a.hasOutbid = false
	}
	known := o.Claims.Get(ip)
	switch {
	case a.sent.Released && a.sent.Compare(known) >= 0:
		return boundary.Claim{}
	case !a.sent.Released && a.sent.Supersedes(known):
		return a.sent
	}
	a.sent = boundary.Claim{}
	return known
}

// claimAll makes sure that the claims for the group's addresses name this node, with the given grade.
func (d *decider) claimAll(grade boundary.Grade) {
	if d.Gossip().Isolated {
		return
	}
	for _, ip := range d.group.ips {
		claim := d.latestClaim(ip)
		a := d.addresses[ip]
		isMine := claim.Holder == d.Cfg.NodeName && claim.Grade != boundary.GradeVacant
		switch {
		case isMine && (claim.Grade != grade || claim.Revision == 0):
			d.revise(claim, grade)
		case isMine, a.hasOutbid, d.awaitsRival(ip), !d.status.holds(d.group.ips):
		default:
			a.hasOutbid = claim.Holder != ""
			d.claimAnew(ip, grade)
		}
	}
}

// claimAnew publishes that this node has taken the address ip. The claim's term exceeds that of the latest known claim.
// Normally it is also at least the current time in milliseconds, to beat claims that this node has not received.
//
// The time is not used for the first claim to an unclaimed address that was on this node when the agent started. Such
// an address has not moved, so its claim should lose against any other node's newer claim.
func (o *owners) claimAnew(ip netip.Addr, grade boundary.Grade) {
	known := o.latestClaim(ip)
	claim := boundary.Claim{IP: ip, Holder: o.Cfg.NodeName, Term: known.Term + 1, Grade: grade, Revision: 1}
	if known.Holder != "" || !o.foundAtStart.Holds(ip) {
		claim.Term = max(claim.Term, uint64(o.env.Clock.Now().UnixMilli()))
	}
	o.send(claim)
}

// revise publishes a new grade for this node's claim. The term stays, because a new term signals a move.
func (o *owners) revise(claim boundary.Claim, grade boundary.Grade) {
	claim.Grade = grade
	claim.Revision++
	o.send(claim)
}

// vacate publishes that this node does not hold the group's addresses, wherever a claim says that it does. Agents of
// version 0.5 know no vacant claims, so the claim is released while there are any.
func (d *decider) vacate() {
	for _, ip := range d.group.ips {
		claim := d.latestClaim(ip)
		switch {
		case claim.Holder != d.Cfg.NodeName:
		case d.followsSchedule():
			claim.Released = true
			d.send(claim)
		case claim.Grade != boundary.GradeVacant:
			d.revise(claim, boundary.GradeVacant)
		}
	}
	d.rules.Requeue(d.group.ips[0])
}

// releaseIfUnused releases this node's claim for the address ip if no Egress has that address from a pool.
func (o *owners) releaseIfUnused(ip netip.Addr) {
	claim := o.Claims.Get(ip)
	if claim.Holder != o.Cfg.NodeName || !o.isSynced() {
		return
	}
	if _, isInUse := o.tenantOf(ip); !isInUse {
		claim.Released = true
		o.unsent = append(o.unsent, claim)
	}
}

// send queues a claim for the end of this iteration of the agent's loop.
func (o *owners) send(claim boundary.Claim) {
	a := o.addresses[claim.IP]
	a.sent = claim
	o.unsent = append(o.unsent, claim)
	if o.publish != nil {
		o.start(&a.sentRecently, claim.IP, reclaimAfter, boundary.Background)
	}
}

// flush passes the queued claims to the gossip.
func (o *owners) flush() {
	if len(o.unsent) > 0 && o.publish != nil {
		o.publish(o.unsent)
	}
	o.unsent = nil
}
