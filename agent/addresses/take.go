package addresses

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/unit"
)

const (
	// A step is the time that a candidate waits for each better candidate before it takes an address. A step must
	// exceed the time of a takeover, so that the best node wins if it works. failoverStep applies if the address is
	// free, or its holder cannot serve it. Otherwise plannedStep applies, which allows for both copies of
	// the connections.
	failoverStep, plannedStep = 3 * time.Second, 10 * time.Second
	// aloneSteps is the extra wait of a node that hears no other agent. It lets another node name itself in the status.
	aloneSteps = 2
)

// isCommitted reports whether this node must finish taking the addresses although the takeover is no longer needed, for
// example because the holder was uncordoned. It must once it has added one of them, unless it cannot forward, is in a
// backoff, or has seen a newer claim. The node may already have announced the address by ARP, and only a claim tells
// the old holder so.
func (d *decider) isCommitted(s ownership.Situation) bool {
	isSameClaim := d.first.opening.claimant == d.claim.Holder && d.first.opening.term == d.claim.Term
	isWorking := !s.Unable && !d.first.backoff.isRunning()
	return d.phase == configuring && isSameClaim && isWorking && slices.ContainsFunc(d.group.ips, d.Addresses.Has)
}

// take moves this node one phase closer to holding the addresses if it can, and returns the new phase. The node stays
// on standby while it lacks capacity, or is waiting for better candidates. It claims the addresses once they are
// configured.
func (d *decider) take(s ownership.Situation, decision ownership.Decision) phase {
	holder := decision.Holder
	if decision.Action == ownership.Take {
		d.awaitOpening(opening{true, holder.Node == "", d.claim.Holder, d.claim.Term})
		fits, isAnswered := d.askForRoom()
		d.ranking.hasOwnRoom = fits || !isAnswered
		if !isAnswered {
			return d.phase
		}
		if !fits || !d.mayBegin(s, holder) {
			return standby
		}
	}
	d.first.stepTimer.stop()
	ips := d.group.ips
	switch {
	case d.phase == configuring && !s.Isolated && d.status.holds(ips):
		for _, ip := range ips {
			d.claimAnew(ip, s.HolderGrade())
		}
		return holding
	case d.phase == configuring, !slices.ContainsFunc(ips, d.needsPreparing):
		return configuring
	}
	return preparing
}

// mayBegin reports whether this node may begin to take the addresses from holder. It must be this node's turn. If there
// is a holder, this node must also have just probed its own router, because a standby does that seldom in a large pool.
func (d *decider) mayBegin(s ownership.Situation, holder ownership.Named) bool {
	isMyTurn := d.isMyTurn(s, holder)
	// If the holder is impaired, all candidates probe at once, so that all of them notice a fault that they share.
	needsProbe := d.phase == standby && holder.Node != "" && (isMyTurn || holder.Path == ownership.Failing)
	isFresh := !needsProbe || d.routers.areFresh(d.group.ips)
	return isMyTurn && isFresh
}

// needsPreparing reports whether the address ip must wait for its iptables rules and flows to be installed before it is
// added to this node. An address that is already on the node does not wait for them.
func (d *decider) needsPreparing(ip netip.Addr) bool {
	isPrepared := d.phaseOf(ip) == preparing && d.placedEgresses.Has(ip) && d.marks.of(ip) != 0 &&
		concern.Settled(d.env, unit.EgressIP.Of(ip))
	return !isPrepared && !d.Addresses.Has(ip)
}

// awaitOpening records the argument now as this node's current opportunity to take the addresses. If that differs from
// the previous opportunity, the wait for better candidates (see isMyTurn) begins again.
func (d *decider) awaitOpening(now opening) {
	a := d.first
	if a.opening != now {
		a.opening = now
		a.steps = 0
		a.stepTimer.stop()
	}
}

// isMyTurn reports whether this node has waited long enough for better candidates to take the addresses from holder.
// The wait is one failoverStep or plannedStep for each such candidate, and isMyTurn runs the timer for it.
//
// If this node's grade is GradeRefused, or it has no card, it never goes before a better candidate that has failed too.
// If the addresses have a holder, it then goes before no better candidate at all.
func (d *decider) isMyTurn(s ownership.Situation, holder ownership.Named) bool {
	a := d.first
	switch isRefused := s.Grade == boundary.GradeRefused || s.Path == ownership.Missing; {
	case isRefused && holder.Node != "":
		return d.ranking.hasAtMostAhead(0, holder.Node)
	case isRefused && d.ranking.hasRefusedAhead():
		return false // Nodes that all fail take turns.
	case !isRefused && d.phase != standby:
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
	if holder.Node != "" && d.isPartlyClaimed() {
		steps-- // The holder gets the first step, to take the other addresses.
	}
	if d.ranking.hasAtMostAhead(steps, holder.Node) {
		return true
	}
	step := plannedStep
	hasNoSwitch := holder.Grade == boundary.GradeBarred && holder.Contact == ownership.Lagging
	if holder.Node == "" || holder.Grade == boundary.GradeImpaired || hasNoSwitch {
		step = failoverStep
	}
	if !a.stepTimer.isRunning() {
		d.start(&a.stepTimer, d.group.ips[0], step, boundary.Work)
	}
	return false
}
