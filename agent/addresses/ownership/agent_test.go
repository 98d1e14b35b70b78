package ownership

import "towtank/agent/boundary"

// This file models how package egress builds a Situation and carries out a Decision.

// situation follows decider.situation, in a cluster whose agents all know grades.
func (m *model) situation(w *world, me nodeID) Situation {
	n := &w.nodes[me]
	s := Situation{
		Holds:               n.holds,
		Grade:               n.cache.gradeOf(me),
		Unable:              n.readiness == unable,
		Restarting:          n.readiness == restarting,
		Alone:               n.isAlone(me),
		Claimant:            m.describe(n, me, n.claim.claimant()),
		Claimed:             n.claim.grade,
		ClaimantWasEligible: n.sawClaimantLeave,
		Overwritten:         n.wasInStatus && n.cache.status != noNode && n.cache.status != me,
		Status:              m.describe(n, me, n.cache.status),
	}
	if n.readiness == stale {
		s.API = Failing
	}
	n.addFaults(&s)
	return s
}

func (m *model) describe(n *node, me, other nodeID) Named {
	named := Named{Node: other.String(), Contact: n.contactWith(me, other)}
	if named.Contact == Heard || named.Contact == Lagging || named.Contact == Silent {
		named.Grade = n.cache.gradeOf(other)
		named.LosesTie = m.failback && me < other
		if n.members[other].readiness == noRouter {
			named.Path = Failing
		}
		named.CannotDrop = named.Contact == Silent && n.cache.status == other
	}
	return named
}

// knowsOtherCandidate follows ranking.hasOtherCandidate.
func (a *agent) knowsOtherCandidate(me nodeID) bool {
	for other := range numNodes {
		isAlive := a.contactWith(me, other) != Gone && !a.members[other].isUnattended()
		if other != me && isAlive && a.cache.gradeOf(other) != boundary.GradeBarred {
			return true
		}
	}
	return false
}

// addAgentSteps adds the next things that the agent on me may do. It updates the status only once it has carried out
// its decision.
func (m *model) addAgentSteps(steps *stepList, me nodeID) {
	n := &steps.from.nodes[me]
	if !n.cache.hasEgress {
		addCleanup(steps, me)
		return
	}
	s := m.situation(steps.from, me)
	action := m.decide(s).Action
	mustLeave := action == DropLater || (action == Claim && s.Grade == boundary.GradeBarred)
	switch {
	case action == Drop, mustLeave && !n.knowsOtherCandidate(me):
		m.addDrop(steps, me, soon, "drops the address")
	case n.holds:
		m.addKeep(steps, me, s, action)
		if mustLeave {
			m.addDrop(steps, me, retention, "drops the address after the retention")
		}
	case action == Vacate:
		steps.add(soon, me, "vacates its claim").nodes[me].revise(boundary.GradeVacant)
	case action == Take:
		addTake(steps, me, s)
	case n.cache.status == me && steps.from.canWriteStatus(me):
		steps.add(m.statusDelay(), me, "clears the status").writeStatus(noNode)
	}
}

// addCleanup follows owners.forget and owners.reviewClaim, which run once the Egress is deleted.
func addCleanup(steps *stepList, me nodeID) {
	n := &steps.from.nodes[me]
	isClaimant := n.claim.claimant() == me
	if !n.holds && !isClaimant {
		return
	}
	next := &steps.add(soon, me, "releases the address").nodes[me]
	next.drop()
	if isClaimant {
		next.claim = claim{term: n.claim.term, holder: me, isReleased: true}
	}
}

// addDrop adds a step that removes the address. The agent decides again before it sends any gossip.
func (m *model) addDrop(steps *stepList, me nodeID, after delay, text string) {
	next := steps.add(after, me, text)
	next.nodes[me].drop()
	if m.decide(m.situation(next, me)).Action == Vacate {
		next.nodes[me].revise(boundary.GradeVacant)
	}
}

// addTake lets a candidate take the address at any moment, so no result depends on the order of the candidates.
func addTake(steps *stepList, me nodeID, s Situation) {
	n := &steps.from.nodes[me]
	if n.fault == noRoom || !n.forwards() {
		return
	}
	wait := soon
	if s.Alone {
		wait = aloneWait
	}
	taken := *n
	taken.holds = true
	taken.wasInStatus = n.cache.status == me
	addNewTerms(steps, me, wait, "takes the address", taken, s.HolderGrade())
}

// addKeep follows decider.keep.
func (m *model) addKeep(steps *stepList, me nodeID, s Situation, action Action) {
	n := &steps.from.nodes[me]
	kept := *n
	if n.cache.status != noNode {
		kept.wasInStatus = n.cache.status == me
	}
	ownsClaim := n.claim.claimant() == me && n.claim.grade != boundary.GradeVacant
	switch {
	case action == Claim && ownsClaim:
		kept.revise(s.HolderGrade())
		steps.add(soon, me, "revises its claim").nodes[me] = kept
	case action == Claim && n.forwards():
		addNewTerms(steps, me, soon, "claims again", kept, s.HolderGrade())
	case kept != *n:
		steps.add(soon, me, "keeps the address").nodes[me] = kept
	case n.cache.status != me && n.forwards() && steps.from.canWriteStatus(me):
		m.addStatusWrite(steps, me)
	}
}

// addNewTerms adds the steps in which the node me gets the state next and claims the address in a new term. A term
// comes from a clock that may be wrong, so it can fall anywhere among the higher terms that the node has not heard of.
func addNewTerms(steps *stepList, me nodeID, after delay, text string, next node, grade boundary.Grade) {
	for term := next.claim.term + 1; term <= steps.from.highestTerm()+1; term += 2 {
		next.claim = claim{term: term, revision: 1, holder: me, grade: grade}
		next.sawClaimantLeave = false
		steps.add(after, me, text).nodes[me] = next
	}
}

// addStatusWrite lets a holder name itself in the status. Like statusUpdater, it overwrites another node only once
// between two changes of the members or the objects. The retry after a minute is left out.
func (m *model) addStatusWrite(steps *stepList, me nodeID) {
	n := &steps.from.nodes[me]
	if n.wroteStatus && n.cache.status != noNode {
		return
	}
	next := steps.add(m.statusDelay(), me, "writes the status")
	next.writeStatus(me)
	next.nodes[me].wroteStatus = true
	next.nodes[me].wasInStatus = true
}

func (m *model) statusDelay() delay {
	if m.fastStatus {
		return soon
	}
	return statusWrite
}

func (w *world) canWriteStatus(me nodeID) bool { return w.api.hasEgress && w.nodes[me].reachesAPI() }

// writeStatus names the given holder in the status. Working watches deliver that at once, which keeps the search small.
// The agents still react at any later moment.
func (w *world) writeStatus(holder nodeID) {
	w.api.status = holder
	for id := range numNodes {
		if n := &w.nodes[id]; n.reachesAPI() && n.cache.hasEgress {
			n.cache.status = holder
		}
	}
}

func (n *node) drop() {
	n.holds = false
	n.holderMemory = holderMemory{}
}

// revise publishes a new grade within the term of the agent's own claim.
func (a *agent) revise(grade boundary.Grade) {
	a.claim.grade = grade
	a.claim.revision++
}
