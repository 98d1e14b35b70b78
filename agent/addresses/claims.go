package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
	"towtank/agent/membership"
	"towtank/agent/reads"
)

// A node claims a pool address once it forwards traffic for it. Claims reach all agents by gossip, and the one with the
// highest term determines the holder, even without the API server. If there is no claim, the status is used instead:
// all agents may have restarted.

// deriveHolders keeps the tables claimHolder and observedHolder up to date. For each Egress IP, claimHolder has the
// node that claims the address by gossip, provided that mayBeHolding is true of that node. The table observedHolder has
// the same node, or else the node that an Egress status names.
func (v *view) deriveHolders() {
	update := func(ip netip.Addr) {
		claim := v.Claims.Get(ip)
		holder := claim.Holder
		isHeld := holder != "" && claim.Grade != boundary.GradeVacant && v.mayBeHolding(holder)
		if !isHeld {
			holder = ""
		}
		v.claimHolder.Put(ip, holder, holder != "")
		holder = cmp.Or(holder, v.statusHolder.Get(ip))
		v.observedHolder.Put(ip, holder, holder != "")
	}
	reads.Each(v.Claims, netip.Addr.Compare, update)
	reads.Each(v.statusHolder, netip.Addr.Compare, update)
}

// deriveUnknownClaims keeps the table claimsUnknown up to date.
func (v *view) deriveUnknownClaims() {
	isUnknown := func(ip netip.Addr) bool { return !v.users.Has(ip) }
	reads.Each(v.claimedBy, cmp.Compare, func(node string) {
		v.claimsUnknown.Put(node, true, slices.ContainsFunc(v.claimedBy.Get(node), isUnknown))
	})
}

// mayBeHolding reports whether the named node may still be serving its addresses. That is so if it is a live gossip
// member, or is assumed to forward although no gossip arrives from it.
func (v *view) mayBeHolding(node string) bool {
	return v.IsAlive(node) || v.contactWith(node) == ownership.Silent
}

// reclaimAfter is how long a holder waits, after overriding another node's claim for an address, before it does so
// again. Without the wait, two nodes that disagree, or consider each other dead, would override each other in a tight
// loop.
const reclaimAfter = 5 * time.Second

// latestClaim returns the winning gossip claim for the address ip, or the zero Claim. It takes into account a claim or
// a release that this node has just published, and that the gossip has not reported back yet.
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
	case !a.sent.Released && membership.Supersedes(a.sent, known):
		return a.sent
	}
	a.sent = boundary.Claim{}
	return known
}

// noteReportedClaim forgets the claim that this node has published for the address ip, once the gossip has reported it
// back. If another node then answers with a later release, latestClaim shows at once that a new claim is needed.
func (o *owners) noteReportedClaim(ip netip.Addr, _, reported boundary.Claim, _, exists bool) {
	a := o.addresses[ip]
	if a != nil && exists && !a.sent.Released && !membership.Supersedes(a.sent, reported) {
		a.sent = boundary.Claim{}
	}
}

// claimAll announces by gossip that this node holds the addresses ips, with the given grade. It updates the grade in
// the node's existing claims. A new claim waits until all the addresses are configured, and until reclaimAfter and
// awaitsRival allow it. Nothing is sent while this node is isolated.
func (d *decider) claimAll(ips []netip.Addr, grade boundary.Grade) {
	if d.gossip().Isolated {
		return
	}
	for _, ip := range ips {
		claim := d.latestClaim(ip)
		a := d.addresses[ip]
		isMine := claim.Holder == d.Cfg.NodeName && claim.Grade != boundary.GradeVacant
		switch {
		case isMine && (claim.Grade != grade || claim.Revision == 0):
			d.revise(claim, grade)
		case isMine, a.hasOutbid, d.awaitsRival(ip), !d.status.holds(ips):
		default:
			a.hasOutbid = claim.Holder != ""
			a.wasReclaimed = a.hasOutbid
			d.claimAnew(ip, grade)
		}
	}
}

// claimAnew announces by gossip that this node has taken the address ip. The claim with the highest Term wins. The new
// Term exceeds the latest known Term, and is at least the current time in milliseconds, to beat unseen claims.
//
// The time is ignored if the address was on this node when the agent started and no claim is known. Such an address has
// not moved, so another node's newer claim should win.
func (o *owners) claimAnew(ip netip.Addr, grade boundary.Grade) {
	known := o.latestClaim(ip)
	claim := boundary.Claim{IP: ip, Holder: o.Cfg.NodeName, Term: known.Term + 1, Grade: grade, Revision: 1}
	if known.Holder != "" || !o.foundAtStart.Holds(ip) {
		claim.Term = max(claim.Term, uint64(o.env.Clock.Now().UnixMilli()))
	}
	o.send(claim)
}

// revise publishes this node's claim again with the given grade and the next Revision. The claim's Term stays the same,
// because a new Term signals that the address has moved.
func (o *owners) revise(claim boundary.Claim, grade boundary.Grade) {
	claim.Grade = grade
	claim.Revision++
	o.send(claim)
}

// vacate withdraws this node's gossip claims for the group's addresses, by giving them GradeVacant.
func (d *decider) vacate() {
	for _, ip := range d.group.ips {
		if claim := d.latestClaim(ip); claim.Holder == d.Cfg.NodeName && claim.Grade != boundary.GradeVacant {
			d.revise(claim, boundary.GradeVacant)
		}
	}
	d.rules.Requeue(d.group.ips[0])
}

// reviewClaim looks after this node's claim for the address ip in the two cases in which no decision does. It releases
// the claim if no Egress has the address from a pool. It offers the address to other nodes if the agent has started
// without its switch, because no decision is made before the switch has been read.
func (o *owners) reviewClaim(ip netip.Addr) {
	claim := o.Claims.Get(ip)
	if claim.Holder != o.Cfg.NodeName {
		return
	}
	if o.isSynced() {
		if _, isInUse := o.tenantOf(ip); !isInUse {
			claim.Released = true
			o.unsent = append(o.unsent, claim)
		}
		return
	}
	isMovable := claim.Grade != boundary.GradePresent && claim.Grade < boundary.GradeBarred
	if isMovable && o.health.stageOf(switchDependency) == ownership.Failed {
		claim.Grade = boundary.GradeBarred
		claim.Revision++
		o.unsent = append(o.unsent, claim)
		o.flush() // The loop does not advance before it has read the switch.
	}
}

// send queues this node's claim, which flush publishes at the end of this iteration of the agent's loop. It also
// remembers the claim for latestClaim.
func (o *owners) send(claim boundary.Claim) {
	a := o.addresses[claim.IP]
	a.sent = claim
	o.unsent = append(o.unsent, claim)
	o.start(&a.sentRecently, claim.IP, reclaimAfter, boundary.Background)
}

// flush publishes the queued address claims by gossip, and empties the queue.
func (o *owners) flush() {
	if len(o.unsent) > 0 {
		o.env.Claim(o.unsent)
	}
	o.unsent = nil
}
