package egress

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/agent/internal/ownership"
	"towtank/internal/agent/unit"
)

const (
	// A candidate waits one step for each better candidate before it takes an address. A step must exceed the time of a
	// takeover, so that the best node wins if it works. plannedStep applies while the holder still works, and allows
	// for both copies of the connections.
	failoverStep, plannedStep = 3 * time.Second, 10 * time.Second
	// aloneSteps is the extra wait of a node that hears no other agent. It lets another node name itself in the status.
	aloneSteps = 2
)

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
