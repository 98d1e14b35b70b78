package addresses

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
)

// maxRetention is how long a node that must give up an address keeps it, while waiting for another node to take over.
const maxRetention = 20 * time.Second

// keep returns the outcome for this node if it holds the addresses and need not drop them at once. Normally the node
// keeps them and updates its claims. A node that may no longer hold them drops them after maxRetention, or as soon as
// no other node could take them, but not while it is isolated.
func (d *decider) keep(s ownership.Situation, decision ownership.Decision) outcome {
	isBarred := s.Grade == boundary.GradeBarred
	grade := s.HolderGrade()
	d.ranking.ownBid = grade // Unlike a candidate, a holder is not set back by a restart or by a short fault.
	d.ranking.hasOwnRoom = true
	successor := d.expectedSuccessor(grade)
	if !d.hasWaitedForRival() {
		d.expectDeparture(departure{successor, isBarred})
	}
	d.awaitOpening(opening{})

	isOverdue := d.first.departureTimer.hasRung
	ips := d.group.ips
	if isBarred {
		mayBeTaken := successor != "" || d.ranking.hasOtherCandidate()
		if decision.Action != ownership.None && (isOverdue || !mayBeTaken) {
			return outcome{}
		}
		// An address that was just added to the Egress may be the reason why this node is barred.
		ips = slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool { return d.phaseOf(ip) != holding })
	}
	d.claimAll(ips, grade)
	return outcome{role{phase: holding, expectsSuccessor: successor != "" && !isOverdue}, ips}
}

// yield returns the outcome for this node if it has decided to drop the addresses. If another node has claimed only
// some of them so far, this node keeps the rest until that node has them too, or until maxRetention has passed.
func (d *decider) yield(s ownership.Situation) outcome {
	me := d.Cfg.NodeName
	if s.Unable || d.claim.Holder == me || d.claim.Holder == "" {
		return outcome{}
	}
	rest := slices.DeleteFunc(slices.Clone(d.group.ips), func(ip netip.Addr) bool {
		return d.phaseOf(ip) != holding || d.latestClaim(ip).Holder != me
	})
	d.expectDeparture(departure{successor: d.claim.Holder, isBarred: true})
	if len(rest) == 0 || d.first.departureTimer.hasRung {
		return outcome{}
	}
	return outcome{role{phase: holding, expectsSuccessor: true}, rest}
}

// hasWaitedForRival reports whether this node has yielded some addresses of the group to another node, which has not
// claimed the rest within maxRetention. Like any candidate, this node may then replace that node. It need not drop the
// rest first.
func (d *decider) hasWaitedForRival() bool {
	return d.first.departure.isBarred && d.first.departureTimer.hasRung && d.isPartlyClaimed()
}

// expectedSuccessor returns the node that should take the addresses over from this node, or "" if there is none. The
// argument grade is this node's own grade, which the successor has to beat or tie with.
func (d *decider) expectedSuccessor(grade boundary.Grade) string {
	me := d.Cfg.NodeName
	best := d.ranking.best()
	winsTie := best.bid == grade && grade < boundary.GradeUnsure && d.ranking.winsTie(best.node, me)
	if best.node == me || (best.bid >= grade && !winsTie) {
		return ""
	}
	return best.node
}

// expectDeparture records why this node expects to lose the addresses. A new reason restarts the timer for
// maxRetention, and the zero reason stops it. The timer keeps running if isBarred was and stays set, so a node that may
// not hold the addresses gets no more time when its successor changes.
func (d *decider) expectDeparture(reason departure) {
	a := d.first
	was := a.departure
	a.departure = reason
	if was == reason || (was.isBarred && reason.isBarred) {
		return
	}
	a.departureTimer.stop()
	if reason != (departure{}) {
		d.start(&a.departureTimer, d.group.ips[0], maxRetention, boundary.Work)
	}
}
