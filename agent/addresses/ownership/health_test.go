package ownership

import "towtank/agent/boundary"

// This file models the loss of a dependency. It follows the type health of package egress.

// health has an agent's opinion of its router, its switch and its connection to the API server. isSwitchOverdue
// is set once the switch has been down for so long that the node is unable.
type health struct {
	api, router, ovs Stage
	isSwitchOverdue  bool
}

// addFaults follows decider.addFaults.
func (h health) addFaults(s *Situation) {
	s.API = max(s.API, h.api)
	s.Path = h.router
	s.Switch = h.ovs
}

// lostGrade returns the best grade that the node deserves in the end, if its agent has noticed a lost router or API
// server.
func (n *node) lostGrade() boundary.Grade {
	switch {
	case n.router != Working:
		return boundary.GradeImpaired
	case n.api != Working:
		return boundary.GradeUnsure
	}
	return boundary.GradePresent
}

// noticeHealth updates the stages of the node's agent after it has lost or regained its router or the API server.
func (n *node) noticeHealth() {
	n.router = n.router.after(n.fault == routerLost)
	n.api = n.api.after(n.fault == apiLost)
	n.ovs = n.ovs.after(n.fault == switchDown)
	if !n.ovs.IsLost() {
		n.ovs = Working
		n.isSwitchOverdue = false
	}
}

// after returns the stage that follows s at once, given whether the router or the API server is lost now.
func (s Stage) after(isLost bool) Stage {
	switch {
	case isLost && s < Failing:
		return Failing
	case !isLost && s >= Failing:
		return OnProbation
	}
	return s
}

// addHealthTimers adds the expiry of the timers that end the stages Failing and OnProbation on the node me.
func addHealthTimers(l *stepList, me nodeID) {
	n := &l.from.nodes[me]
	switch n.router {
	case Failing:
		addHealthTimer(l, holderDelay, me, "gives up on its router").router = Failed
	case OnProbation:
		addHealthTimer(l, probation, me, "trusts its router again").router = Working
	}
	switch {
	case n.ovs == Failing:
		addHealthTimer(l, holderDelay, me, "gives up on its switch").ovs = Failed
	case n.ovs == Failed && !n.isSwitchOverdue:
		addHealthTimer(l, memberTimeout, me, "exceeds the grace of its switch").isSwitchOverdue = true
	}
	switch n.api {
	case Failing:
		addHealthTimer(l, holderDelay, me, "gives up on the API server").api = Failed
	case OnProbation:
		addHealthTimer(l, probation, me, "trusts the API server again").api = Working
	}
}

// addHealthTimer adds the expiry of one timer on the node me, and returns that node for the caller to modify.
func addHealthTimer(l *stepList, after delay, me nodeID, text string) *node {
	next := l.add(after, me, text)
	for id := range numNodes {
		n := &next.nodes[id]
		isOwnFault := after == probation || !next.sharing.has(id)
		if n.holds && isOwnFault && (n.fault == routerLost || n.fault == apiLost) {
			next.cause = outage // The address is meant to move now.
		}
	}
	return &next.nodes[me]
}

var sharedTexts = [numFaults]string{apiLost: "ALL LOSE THE API SERVER", routerLost: "ALL LOSE THE ROUTER"}

// addSharedFaults takes the API server or the router away from all nodes, if all are healthy.
func addSharedFaults(l *stepList) {
	for id := range numNodes {
		if l.from.nodes[id].fault != healthy {
			return
		}
	}
	for _, f := range []fault{apiLost, routerLost} {
		next := l.push(noNode, sharedTexts[f])
		next.faults++
		next.cause = max(next.cause, sharedFault)
		next.sharing = setOf(0, 1, 2)
		for id := range numNodes {
			next.nodes[id].fault = f
		}
	}
}

// addSharedRepairs lets the nodes recover from a shared fault one after another, whenever the cluster waits for a
// timer or has settled. These repairs do not count as events.
func addSharedRepairs(l *stepList) {
	if l.delay < holderDelay {
		return
	}
	for id := range numNodes {
		if l.from.sharing.has(id) {
			next := l.push(id, "RECOVERS")
			next.sharing &^= setOf(id)
			next.repair(id)
		}
	}
}

// replacesHealthyHolder reports whether the node n knows a claim without a fault, of a healthy node that has the
// address.
func replacesHealthyHolder(w *world, n *node) bool {
	claimant := n.claim.claimant()
	if claimant == noNode || n.claim.grade > boundary.GradeCordoned {
		return false
	}
	holder := &w.nodes[claimant]
	return holder.holds && holder.fault == healthy && n.cache.gradeOf(claimant) <= boundary.GradeCordoned
}
