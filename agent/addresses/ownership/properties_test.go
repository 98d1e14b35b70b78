package ownership

import "towtank/agent/boundary"

// property is a guarantee that the search checks.
type property string

const (
	settles           property = "every run settles"
	endsWithHolder    property = "if a healthy candidate exists, a holder works in the end"
	noNeedlessTimeout property = "a healthy candidate does not wait for a needless timeout"
	oneHolder         property = "nodes that communicate have at most one holder"
	claimNamesHolder  property = "in the end, the claim names the holder"
	bestGradeHolds    property = "in the end, no healthy node has a better grade than the holder"
	barredNodeLeaves  property = "in the end, no barred node holds the address"
	plannedMoveNoGap  property = "a planned move has no gap"
	standbyMovesNone  property = "a standby's fault moves nothing"
	workingHolderKept property = "a working holder is not replaced without need"
	loneNodeWaits     property = "a node that hears no agent does not join a healthy holder"
	sharedMovesNone   property = "a fault of all nodes moves nothing"
	flapMovesOnce     property = "a node whose router has just returned does not replace a healthy holder"
	deletedStaysGone  property = "a deleted address does not return"
)

// census summarises a state.
type census struct {
	// bestGrade is the best grade of any healthy node.
	bestGrade boundary.Grade
	// serving counts the holders that forward, and gossiping those that take part in the gossip.
	serving, gossiping int
	hasHealthyHolder   bool
}

func takeCensus(w *world) census {
	c := census{bestGrade: boundary.GradeBarred}
	for id := range numNodes {
		n := &w.nodes[id]
		if n.fault == healthy {
			c.bestGrade = min(c.bestGrade, w.api.gradeOf(id))
			c.hasHealthyHolder = c.hasHealthyHolder || n.holds
		}
		if n.serves() {
			c.serving++
		}
		if n.holds && n.gossips() {
			c.gossiping++
		}
	}
	return c
}

func (c census) hasHealthyCandidate() bool { return c.bestGrade < boundary.GradeBarred }

// checkState reports the properties that the state w violates, given that nothing happens in it before the delay. The
// property settles concerns whole runs, so the search checks it.
func checkState(w *world, idle delay, violated func(property)) {
	if idle <= aloneWait {
		return
	}
	c := takeCensus(w)
	// A silent node may keep a second copy, because nothing can tell it to drop the address.
	if c.gossiping > 1 {
		violated(oneHolder)
	}
	if c.serving == 0 && c.hasHealthyCandidate() {
		switch {
		case isLastWordLost(w):
		case idle == holderDelay: // The next timer is judged once this short one has expired.
		case idle == never:
			violated(endsWithHolder)
		case idle != memberTimeout || !hasUndetectedHalt(w):
			violated(noNeedlessTimeout)
		}
	}
	if idle == never {
		checkFinalHolder(w, c, violated)
	}
}

func checkFinalHolder(w *world, c census, violated func(property)) {
	for id := range numNodes {
		n := &w.nodes[id]
		if !n.holds || !n.gossips() {
			continue
		}
		if n.claim.claimant() != id || n.claim.grade == boundary.GradeVacant {
			violated(claimNamesHolder)
		}
		// A holder whose watches hang publishes an outdated grade, and the others trust it.
		// A node that is shutting down does not replace a holder without the API server, even a barred one.
		isTrusted := n.fault == watchesHang || (n.fault == apiLost && c.bestGrade > boundary.GradeUnsure)
		if max(w.api.gradeOf(id), n.lostGrade()) > c.bestGrade && !isTrusted {
			violated(bestGradeHolds)
		}
		// Without the API server, a holder cannot know that it is barred, or that the Egress was deleted.
		if w.api.gradeOf(id) == boundary.GradeBarred && n.reachesAPI() {
			violated(barredNodeLeaves)
		}
	}
}

// hasUndetectedHalt reports whether a node has lost both its agent and its switch. The member timeout is then needed,
// because until it expires, the node looks like one whose agent is restarting.
func hasUndetectedHalt(w *world) bool {
	for id := range numNodes {
		if w.nodes[id].fault == agentAndSwitchDown {
			return true
		}
	}
	return false
}

// isLastWordLost reports whether the claim or the status makes a healthy node take a silent one for the holder,
// although that node does not have the address. This is a known limit: if a node loses the address and falls silent
// before it can say so, no node holds the address until the grace ends. For a node that hears no other agent the grace
// does not end, because its own gossip may be what is blocked.
func isLastWordLost(w *world) bool {
	for id := range numNodes {
		n := &w.nodes[id]
		isMistaken := func(named nodeID) bool { return n.contactWith(id, named) == Silent && !w.nodes[named].holds }
		if n.fault != healthy {
			continue
		}
		claimant := n.claim.claimant()
		named := claimant
		if claimant == noNode || n.claim.grade == boundary.GradeVacant || n.contactWith(id, claimant) == Gone {
			named = n.cache.status
			if named == claimant && !n.isAlone(id) {
				continue // That node has had its last word.
			}
		}
		if isMistaken(named) {
			return true
		}
	}
	return false
}

// checkStep reports the properties that a step by the cluster from the state w violates.
func checkStep(w *world, s *step, violated func(property)) {
	n := &w.nodes[s.node]
	if n.holds == s.next.nodes[s.node].holds {
		return
	}
	switch w.cause {
	case standbyFault:
		violated(standbyMovesNone)
	case sharedFault:
		violated(sharedMovesNone)
	case harmlessFault:
		violated(workingHolderKept)
	}
	c := takeCensus(w)
	if n.holds {
		leavesGap := n.serves() && n.gossips() && c.serving == 1
		// A barred holder that knows no other candidate drops at once, although one may have just appeared.
		hasSuccessor := c.hasHealthyCandidate() && n.knowsOtherCandidate(s.node)
		if leavesGap && w.cause == plannedChange && hasSuccessor {
			violated(plannedMoveNoGap)
		}
		return
	}
	if n.router == OnProbation && replacesHealthyHolder(w, n) {
		violated(flapMovesOnce)
	}
	if n.fault == gossipBlocked && n.isAlone(s.node) && c.hasHealthyHolder {
		violated(loneNodeWaits)
	}
	if !w.api.hasEgress && n.readiness == stale && n.claim.claimant() == noNode {
		violated(deletedStaysGone)
	}
}
