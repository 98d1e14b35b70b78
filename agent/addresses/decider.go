package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
)

// decider makes and carries out a single decision on whether this node takes, keeps or drops one group of addresses. A
// new decider is created for each decision.
type decider struct {
	*owners
	group   *group
	ranking *ranking
	// first is the state of the group's first address, and phase is the group's phase before the decision.
	first *address
	phase phase
	// claim is the claim that counts for the group, and statusNode is the holder according to the statuses.
	claim      boundary.Claim
	statusNode string
}

func (o *owners) newDecider(g *group) *decider {
	d := &decider{owners: o, group: g, ranking: o.view.newRanking(g)}
	isNew := o.addresses[g.ips[0]] == nil
	for _, ip := range g.ips {
		o.changed.Read(ip)
		if o.addresses[ip] == nil {
			o.addresses[ip] = &address{}
			d.inherit(ip)
		}
		d.phase = max(d.phase, o.phaseOf(ip))
		claim := o.latestClaim(ip)
		if d.prefers(claim) {
			d.claim = claim
		}
		d.statusNode = cmp.Or(d.statusNode, o.statusHolder.Get(ip))
		o.noteHolder(ip, claim)
	}
	d.first = o.addresses[g.ips[0]]
	if isNew {
		o.restoreRefusal(g, d.first)
		d.restoreProbation()
		d.awaitClaims()
	}
	return d
}

// claimWait is how long the agents wait for each other's claims after all of them have restarted.
const claimWait = 5 * time.Second

// awaitClaims is called at the first decision. It starts the wait for claims if there is none, and the status does not
// agree with what this node has. After a restore of etcd, the status may name a node that has long given the address
// up.
func (d *decider) awaitClaims() {
	isConfirmed := d.phase == holding && d.statusNode == d.Cfg.NodeName
	isOnlyNode := len(d.selectedNodes(d.group.egress)) == 1 // No node is selected while the pool is still unknown.
	if d.claim.Holder == "" && d.statusNode != "" && !isConfirmed && !isOnlyNode {
		d.start(&d.first.claimWait, d.group.ips[0], claimWait, boundary.Work)
	}
}

// inherit makes this node the holder of the address ip if an earlier agent process held it. The address must be on the
// node, and either the agent installed it, or a claim or a status names this node.
func (d *decider) inherit(ip netip.Addr) {
	wasNamed := d.observedHolder.Peek(ip) == d.Cfg.NodeName
	if d.Addresses.Holds(ip) && (d.installed.Holds(ip) || wasNamed) {
		d.roles.Set(ip, role{phase: holding})
		d.env.Log.Info("Kept address", "address", ip, "reason", "the node already had it")
	}
}

// prefers reports whether the claim c should count for the whole group, instead of d.claim. The claims for the
// addresses of a group may name different nodes, for example after an Egress was edited. The first claim with the
// highest weight counts, so the holder of the first address claims a later one back. If the rival outbids it again, the
// rival's claim counts, or both would keep that address.
func (d *decider) prefers(c boundary.Claim) bool {
	if weight, best := d.weightOf(c), d.weightOf(d.claim); weight != best {
		return weight > best
	}
	me := d.Cfg.NodeName
	return d.claim.Holder == me && c.Holder != me && c.Holder != "" && d.addresses[c.IP].wasReclaimed
}

// weightOf returns how credible the gossip claim c is.
func (d *decider) weightOf(c boundary.Claim) int {
	const none, lapsed, silent, heard = 0, 1, 2, 3
	contact := d.contactWith(c.Holder)
	switch {
	case contact == ownership.Nobody:
		return none
	case contact == ownership.Gone, c.Grade == boundary.GradeVacant:
		return lapsed
	case contact == ownership.Silent:
		return silent
	}
	return heard
}

// decide asks ownership.Decide whether this node should take, keep or drop the group's addresses, and acts accordingly.
func (d *decider) decide() {
	if d.claim.Holder != "" {
		d.first.claimWait.stop()
	}
	s := d.situation()
	decision := ownership.Decide(s)
	if decision.Action == ownership.Take && d.isBackingOff() && decision.Holder.Node != "" {
		decision.Action = ownership.None
	}
	d.ranking.ownBid = d.announcedBid(s)
	d.ranking.incumbent = d.incumbent(decision.Holder)

	next := outcome{ips: d.group.ips}
	switch {
	case decision.Action == ownership.Drop:
		next = d.yield(s)
	case decision.Action == ownership.Await:
		next.role = role{phase: holding, isUnconfirmed: true}
	case s.Holds:
		next = d.keep(s, decision)
	case decision.Action == ownership.Take, d.isCommitted(s):
		next.phase = d.take(s, decision)
	case decision.Action == ownership.Vacate:
		d.vacate()
	}
	d.apply(next, decision)
}

// outcome is the result of a decision: this node's new role for the addresses of a group.
type outcome struct {
	role
	// ips are the addresses to which the role applies. The node is on standby for the group's other addresses.
	ips []netip.Addr
}

// apply stores the outcome next in the tables roles and assignedNode, and stops the timers that no longer apply. It
// also starts to copy connections from any other node that may have held an address at the same time.
func (d *decider) apply(next outcome, decision ownership.Decision) {
	if next.phase == standby && decision.Action != ownership.Take {
		d.room.demands.Delete(d.group.ips[0])
		d.awaitOpening(opening{})
	}
	if next.phase != holding {
		d.expectDeparture(departure{})
		d.first.wasInStatus = false
	}
	if d.phase == holding && next.phase == standby {
		d.status.recordUnassigned(d.group.ips, d.whyReleased())
	}
	d.limitTake(d.group, d.first, next.phase == preparing || next.phase == configuring)
	node := d.expectedNode(next.phase, decision)
	for _, ip := range d.group.ips {
		if next.phase != holding {
			d.addresses[ip].wasReclaimed = false
		}
		if next.phase == standby || slices.Contains(next.ips, ip) {
			d.reportPhase(ip, next.phase)
			d.setRole(ip, next.role)
			d.assignedNode.Set(ip, node)
		} else {
			d.reportPhase(ip, standby)
			d.setRole(ip, role{})
			d.assignedNode.Set(ip, cmp.Or(d.first.departure.successor, d.claimHolder.Get(ip)))
		}
		if d.awaitsRival(ip) {
			d.fetchFromRival(ip)
			d.rules.Requeue(d.group.ips[0])
		}
	}
	if next.phase != d.phase {
		d.rules.Requeue(d.group.ips[0]) // A rule is not notified of its own writes.
	}
}

// isBackingOff reports whether this node is in the short pause (firstBackoff) after a failure to configure the
// addresses. It is false once there have been maxRefusals failures in a row.
func (d *decider) isBackingOff() bool {
	return !d.hasRefused() && d.first.backoff.isRunning()
}

// hasRefused reports whether this node has failed to configure the addresses at least maxRefusals times in a row. The
// node then reports the failure in the Egress's status.
func (d *decider) hasRefused() bool { return d.first.failuresSeen >= maxRefusals }

// situation gathers what this node knows about the group's addresses, as the input for ownership.Decide.
func (d *decider) situation() ownership.Situation {
	me := d.Cfg.NodeName
	s := ownership.Situation{
		Holds:    d.phase == holding,
		Grade:    d.ownGrade(),
		Unable:   !d.IsAlive(me) || d.cannotForward(me),
		Isolated: d.gossip().Isolated,
		Claimant: d.describe(d.claim.Holder),
		Claimed:  d.claim.Grade,
		Status:   d.describe(d.statusNode),
	}
	if s.Holds && d.first.claimWait.hasRung {
		s.Status = ownership.Named{} // That node has not claimed the address, and may not have it.
	}
	if d.statusNode != "" {
		s.Overwritten = d.first.wasInStatus && d.statusNode != me
		d.first.wasInStatus = d.statusNode == me
	}
	if s.Claimant.Grade != boundary.GradeBarred && s.Claimant.Contact == ownership.Heard {
		d.first.eligibleTerm = d.claim.Term
	}
	s.ClaimantWasEligible = d.first.eligibleTerm == d.claim.Term
	if (!s.Holds && d.isPartlyClaimed()) || d.hasWaitedForRival() {
		s.Claimed = boundary.GradeBarred
	}
	s.Restarting = d.member(me).Readiness == boundary.Recovering
	s.AwaitsClaims = d.first.claimWait.isRunning()
	s.Alone = d.gossip().Alone
	d.addFaults(&s)
	return s
}

// isPartlyClaimed reports whether another node that means to keep its addresses has claimed only some of the group's.
// That is normal for a moment. If it lasts, that node has an outdated Egress, and any candidate should replace it.
func (d *decider) isPartlyClaimed() bool {
	holder := d.claim.Holder
	if holder == "" || holder == d.Cfg.NodeName || d.claim.Grade >= boundary.GradeBarred {
		return false
	}
	return slices.ContainsFunc(d.group.ips, func(ip netip.Addr) bool {
		claim := d.latestClaim(ip)
		return claim.Holder != holder || claim.Grade == boundary.GradeVacant
	})
}

// describe returns this node's assessment of the given node, which a claim or a status names as the group's holder.
func (d *decider) describe(node string) ownership.Named {
	n := ownership.Named{Node: node, Contact: d.contactWith(node)}
	if n.Contact == ownership.Nobody || n.Contact == ownership.Self || n.Contact == ownership.Gone {
		return n
	}
	n.Grade = d.ranking.gradeOf(node)
	// An address that this node does not know may belong to the group, if this node's watch is behind. The holder would
	// then take the group back, and the two nodes would take turns for as long as the watch hangs.
	n.LosesTie = !d.hasRefused() && d.ranking.winsTie(d.Cfg.NodeName, node) && !d.claimsUnknown.Has(node) &&
		d.routers.areKnown(d.group.ips)
	n.Path = d.announcedPath(d.group, node)
	// An agent that runs removes its name from the status when it drops the address.
	isUnattended := d.member(node).Forwarding && d.statusNode == node && d.ranking.hasEndpoints(node)
	n.CannotDrop = isUnattended || d.member(node).Older
	return n
}

// ownGrade returns how suitable this node is as the holder of the group's addresses. It uses the node's local record of
// failures and of addresses added by hand. The node's own Node/NAME condition in the status may be late or missing.
func (d *decider) ownGrade() boundary.Grade {
	isRefused := d.updateBackoff(d.group, d.first)
	grade := d.ranking.baseGrade(d.Cfg.NodeName)
	switch {
	case slices.ContainsFunc(d.group.ips, d.isUnremovable) && d.couldServe():
		return boundary.GradePresent
	case grade == boundary.GradeBarred:
		d.room.demands.Delete(d.group.ips[0])
	case d.phase == holding && d.isDisplaced():
		return boundary.GradeBarred
	case isRefused:
		return boundary.GradeRefused
	case !d.hasRefused() && slices.ContainsFunc(d.group.ips, d.isUnmanaged):
		return boundary.GradePresent
	}
	return grade
}

// couldServe reports whether the group's addresses would work on this node, even if it is no candidate for them. Nodes
// that need a hop to the holder (see renderHop) never move an Egress's traffic to a node outside its pool.
func (d *decider) couldServe() bool {
	needsHop := func(ip netip.Addr) bool {
		return d.isUsedByEgress(ip) && (d.Cfg.Encrypts() || d.attachmentOf(ip).isSecondCard)
	}
	isReachable := d.isSelected(d.group.egress, d.Cfg.NodeName) || !slices.ContainsFunc(d.group.ips, needsHop)
	return isReachable && d.ranking.hasEndpoints(d.Cfg.NodeName)
}

// isDisplaced reports whether this node must give up the group's addresses because its capacity is used up by the
// addresses of older Egresses.
func (d *decider) isDisplaced() bool {
	fits, isAnswered := d.askForRoom()
	return isAnswered && !fits
}

func (d *decider) askForRoom() (fits, isAnswered bool) {
	return d.room.ask(d.group.ips[0], demand{ageOf(d.group.egress), len(d.group.ips), d.phase >= configuring})
}

// incumbent returns the node that is preferred among equally suitable candidates, ahead of the rendezvous hash, or "".
// If the address seems free, but the status names a live node whose claim has not arrived, it returns that node.
// Otherwise, if failback is off, it returns the current holder or else the node in the last claim.
func (d *decider) incumbent(holder ownership.Named) string {
	switch {
	case holder.Node == "" && d.statusNode != d.claim.Holder && d.IsAlive(d.statusNode):
		return d.statusNode
	case !d.Cfg.Failback:
		return cmp.Or(holder.Node, d.claim.Holder)
	}
	return ""
}

// expectedNode returns the node that has the group's addresses or, if they are free, the node that should take them. It
// returns "" if no node can. The argument next is this node's phase after the decision.
func (d *decider) expectedNode(next phase, decision ownership.Decision) string {
	me := d.Cfg.NodeName
	holder := decision.Holder.Node
	switch {
	case next >= configuring:
		return me
	case holder != "" && holder != me:
		return holder
	case next == preparing:
		return me
	}
	if decision.Action != ownership.Take {
		d.ranking.hasOwnRoom = d.seemsToHaveRoom(me, d.group)
	}
	return d.ranking.best().node
}
