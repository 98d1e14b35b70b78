package egress

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/ownership"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/tables"
	"towtank/internal/agent/unit"
)

const (
	// A candidate waits one step for each better candidate before it takes an address. A step must exceed the time of a
	// takeover, so that the best node wins if it works. plannedStep applies while the holder still works, and allows
	// for both copies of the connections.
	failoverStep, plannedStep = 3 * time.Second, 10 * time.Second
	// aloneSteps is the extra wait of a node that hears no other agent. It lets another node name itself in the status.
	aloneSteps = 2
	// maxRetention is how long a node keeps an address that it may no longer hold, if no other node takes it.
	maxRetention = 20 * time.Second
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

// decider makes one decision about one group of addresses.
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
		if d.claim.Holder == "" || (!d.stands(d.claim) && d.stands(claim)) {
			d.claim = claim
		}
		d.statusNode = cmp.Or(d.statusNode, o.statusHolder.Get(ip))
		o.noteHolder(ip, claim)
	}
	d.first = o.addresses[g.ips[0]]
	if isNew {
		o.restoreRefusal(g, d.first)
	}
	return d
}

// inherit makes this node the holder of the address ip if an earlier agent process held it.
func (d *decider) inherit(ip netip.Addr) {
	wasNamed := d.observedHolder.Peek(ip) == d.Cfg.NodeName
	if d.Addresses.Holds(ip) && (d.installed.Holds(ip) || wasNamed) {
		d.roles.Set(ip, role{phase: holding})
	}
}

// stands reports whether the claim c names a node that holds the address.
func (d *decider) stands(c boundary.Claim) bool {
	return c.Holder != "" && c.Grade != boundary.GradeVacant && d.contactWith(c.Holder) != ownership.Gone
}

func (d *decider) decide() {
	s := d.situation()
	decision := ownership.Decide(s)
	if decision.Action == ownership.Take && d.isBackingOff() && decision.Holder.Node != "" {
		decision.Action = ownership.None
	}
	d.ranking.ownBid = s.Bid()
	if d.hasRefused() {
		d.ranking.ownBid = max(s.Bid(), boundary.GradeRefused) // The other nodes rank it by its condition.
	}
	d.ranking.incumbent = d.incumbent(decision.Holder)

	var next role
	switch {
	case decision.Action == ownership.Drop:
	case s.Holds:
		next = d.keep(s, decision)
	case decision.Action == ownership.Take, d.isCommitted(s):
		next.phase = d.take(s, decision)
	case decision.Action == ownership.Vacate:
		d.vacate()
	}
	if next.phase == standby && decision.Action != ownership.Take {
		d.room.demands.Delete(d.group.ips[0])
		d.awaitOpening(opening{})
	}
	if next.phase != holding {
		d.expectDeparture(departure{})
		d.first.wasInStatus = false
	}
	if d.phase == holding && next.phase == standby {
		d.status.recordUnassigned(d.group.ips)
	}
	node := d.expectedNode(next.phase, decision)
	for _, ip := range d.group.ips {
		d.setRole(ip, next)
		d.assignedNode.Set(ip, node)
		d.fetchFromRival(ip)
	}
}

// isBackingOff reports whether this node's only attempt to take the addresses has just failed.
func (d *decider) isBackingOff() bool {
	return !d.hasRefused() && d.first.backoff.isRunning()
}

// hasRefused reports whether this node reports that it has failed to configure the addresses.
func (d *decider) hasRefused() bool { return d.first.failuresSeen >= maxRefusals }

// situation describes the group for ownership.Decide.
func (d *decider) situation() ownership.Situation {
	me := d.Cfg.NodeName
	s := ownership.Situation{
		Holds:    d.phase == holding,
		Grade:    d.ownGrade(),
		Unable:   !d.IsAlive(me) || d.cannotForward(me),
		Isolated: d.Gossip().Isolated,
		Claimant: d.describe(d.claim.Holder),
		Claimed:  d.claim.Grade,
		Ungraded: d.claim.Revision == 0,
		Status:   d.describe(d.statusNode),
	}
	if d.statusNode != "" {
		s.Overwritten = d.first.wasInStatus && d.statusNode != me
		d.first.wasInStatus = d.statusNode == me
	}
	if d.followsSchedule() {
		s.Ungraded = s.Ungraded || s.Claimant.Contact != ownership.Self
		s.Yielding = d.first.departure != departure{}
		return s
	}
	s.Restarting = d.Member(me).Readiness == boundary.Recovering
	s.Stale = d.IsStale()
	s.Alone = d.Gossip().Alone
	return s
}

// describe returns what this node knows about the named holder of the group.
func (d *decider) describe(node string) ownership.Named {
	n := ownership.Named{Node: node, Contact: d.contactWith(node)}
	switch {
	case n.Contact == ownership.Nobody, n.Contact == ownership.Self, n.Contact == ownership.Gone:
	case d.followsSchedule():
		n.Grade = d.scheduledGrade(d.group.ips[0], node)
	default:
		n.Grade = d.ranking.gradeOf(node)
		n.LosesTie = !d.hasRefused() && d.ranking.winsTie(d.Cfg.NodeName, node)
		// An agent that runs removes its name from the status when it drops the address.
		seemsDown := n.Contact == ownership.Silent && d.Member(node).Readiness == boundary.Ready && d.statusNode == node
		n.CannotDrop = seemsDown && d.ranking.hasEndpoints(node)
	}
	return n
}

// ownGrade returns this node's grade for the group. It relies on local knowledge instead of the node's own condition in
// the status, which may be late or missing.
func (d *decider) ownGrade() boundary.Grade {
	isRefused := d.updateBackoff(d.group, d.first)
	if d.followsSchedule() {
		return d.scheduledGrade(d.group.ips[0], d.Cfg.NodeName)
	}
	grade := d.ranking.baseGrade(d.Cfg.NodeName)
	switch {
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

// isDisplaced reports whether older addresses have taken the room of the addresses that this node holds.
func (d *decider) isDisplaced() bool {
	fits, isAnswered := d.askForRoom()
	return isAnswered && !fits
}

func (d *decider) askForRoom() (fits, isAnswered bool) {
	return d.room.ask(d.group.ips[0], demand{ageOf(d.group.egress), len(d.group.ips), d.phase >= configuring})
}

// incumbent returns the node that comes first among equal candidates, regardless of the hash, or "". Without failback,
// that is the present or the last holder. A holder in the status whose claim has not arrived yet always comes first.
func (d *decider) incumbent(holder ownership.Named) string {
	switch {
	case holder.Node == "" && d.statusNode != d.claim.Holder && d.IsAlive(d.statusNode):
		return d.statusNode
	case d.Cfg.NoFailback:
		return cmp.Or(holder.Node, d.claim.Holder)
	}
	return ""
}

// keep carries out the decision of a node that holds the addresses and need not drop them at once. It returns the
// node's next role.
func (d *decider) keep(s ownership.Situation, decision ownership.Decision) role {
	isBarred := s.Grade == boundary.GradeBarred
	d.ranking.ownBid = s.Grade // Unlike a candidate, a holder is not set back by a restart or by stale watches.
	d.ranking.hasOwnRoom = true
	successor := d.expectedSuccessor(s.Grade)
	d.expectDeparture(departure{successor, isBarred})
	d.awaitOpening(opening{})

	isOverdue := d.first.departureTimer.hasRung
	if decision.Action == ownership.DropLater || (isBarred && decision.Action == ownership.Claim) {
		mayBeTaken := successor != "" || (!d.followsSchedule() && d.ranking.hasOtherCandidate())
		if isOverdue || !mayBeTaken {
			return role{}
		}
	}
	d.claimAll(s.Grade)
	return role{phase: holding, expectsSuccessor: successor != "" && !isOverdue}
}

// expectedSuccessor returns the node that should take the addresses from this one, whose grade is given, or "".
func (d *decider) expectedSuccessor(grade boundary.Grade) string {
	me := d.Cfg.NodeName
	if d.followsSchedule() {
		if node := d.scheduled.Get(d.group.ips[0]); node != me {
			return node
		}
		return ""
	}
	best := d.ranking.best()
	winsTie := best.bid == grade && grade < boundary.GradeUnsure && d.ranking.winsTie(best.node, me)
	if best.node == me || (best.bid >= grade && !winsTie) {
		return ""
	}
	return best.node
}

// expectDeparture records why this node expects to lose the addresses, and restarts the timer if the reason is new.
func (d *decider) expectDeparture(reason departure) {
	a := d.first
	if a.departure == reason {
		return
	}
	a.departure = reason
	a.departureTimer.stop()
	if reason != (departure{}) {
		d.start(&a.departureTimer, d.group.ips[0], maxRetention, boundary.Work)
	}
}

// isCommitted reports whether this node finishes taking the addresses although the reason has gone, for example because
// a cordon was lifted. Once it has added them, it may have announced them, and only a claim tells the holder so.
func (d *decider) isCommitted(s ownership.Situation) bool {
	isSameClaim := d.first.opening.claimant == d.claim.Holder && d.first.opening.term == d.claim.Term
	isWorking := !s.Unable && !d.first.backoff.isRunning()
	return d.phase == configuring && isSameClaim && isWorking && slices.ContainsFunc(d.group.ips, d.Addresses.Has)
}

// take advances this node towards holding the addresses, as far as its turn and its room allow. It returns the next
// phase.
func (d *decider) take(s ownership.Situation, decision ownership.Decision) phase {
	holder := decision.Holder
	if decision.Action == ownership.Take {
		d.awaitOpening(opening{true, holder.Node == "", d.claim.Holder, d.claim.Term})
	}
	if !d.followsSchedule() && decision.Action == ownership.Take {
		fits, isAnswered := d.askForRoom()
		d.ranking.hasOwnRoom = fits || !isAnswered
		if !isAnswered {
			return d.phase
		}
		if !fits || !d.isMyTurn(s, holder) {
			return standby
		}
	}
	d.first.stepTimer.stop()
	ips := d.group.ips
	switch {
	case d.phase == configuring && !s.Isolated && d.status.holds(ips):
		for _, ip := range ips {
			d.claimAnew(ip, s.Grade)
		}
		return holding
	case d.phase == configuring, d.followsSchedule(), !slices.ContainsFunc(ips, d.needsPreparing):
		return configuring
	}
	return preparing
}

// needsPreparing reports whether the rules and flows for the address ip have yet to be acknowledged. An address that is
// already on the node does not wait for them.
func (d *decider) needsPreparing(ip netip.Addr) bool {
	isPrepared := d.phaseOf(ip) == preparing && d.placedEgresses.Has(ip) && d.marks.of(ip) != 0 &&
		concern.Settled(d.env, unit.EgressIP.Of(ip))
	return !isPrepared && !d.Addresses.Has(ip)
}

// awaitOpening records the present opportunity to take the addresses. If it is a new one, the wait begins again.
func (d *decider) awaitOpening(now opening) {
	a := d.first
	if a.opening != now {
		a.opening = now
		a.steps = 0
		a.stepTimer.stop()
	}
}

// isMyTurn reports whether each better candidate has had its step of time to take the addresses from holder. If not, it
// makes sure that the timer for the next step runs.
func (d *decider) isMyTurn(s ownership.Situation, holder ownership.Named) bool {
	a := d.first
	if s.Grade == boundary.GradeRefused {
		return d.ranking.hasAtMostAhead(0, holder.Node) // It gets its turn when its backoff ends.
	}
	if d.phase != standby {
		return true
	}
	if a.stepTimer.hasRung {
		a.stepTimer.stop()
		a.steps++
	}
	steps := a.steps
	if s.Alone {
		steps -= aloneSteps
	}
	if d.ranking.hasAtMostAhead(steps, holder.Node) {
		return true
	}
	step := plannedStep
	if holder.Node == "" || holder.Grade == boundary.GradeRefused {
		step = failoverStep
	}
	if !a.stepTimer.isRunning() {
		d.start(&a.stepTimer, d.group.ips[0], step, boundary.Work)
	}
	return false
}

// expectedNode returns the node that has the addresses or, if they are free, the node that should take them. It returns
// "" if no node can. next is this node's phase after the decision.
func (d *decider) expectedNode(next phase, decision ownership.Decision) string {
	me := d.Cfg.NodeName
	holder := decision.Holder.Node
	switch {
	case next >= configuring:
		return me
	case d.followsSchedule():
		return d.scheduled.Get(d.group.ips[0])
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
