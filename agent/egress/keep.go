package egress

import (
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/ownership"
)

// maxRetention is how long a node keeps an address that it may no longer hold, if no other node takes it.
const maxRetention = 20 * time.Second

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
