package ownership

// This file models what an agent knows about the other nodes. It follows membership.Detector, with a grace that is
// longer than the member timeout.

// readiness is the state in which a modelled agent tells the others by gossip whether it can hold an address.
type readiness uint8

const (
	ready readiness = iota
	restarting
	stale
	noRouter
	unable
)

// liveness is the failure detector's opinion of another node.
type liveness uint8

const (
	heard liveness = iota
	// suspected means that the node's agent does not respond, and that the member timeout is running.
	suspected
	// inGrace and pastGrace mean that the timeout has expired, but the node replies to pings.
	inGrace
	pastGrace
	// dead means that the node did not reply to a ping, or that the detector has forgotten it.
	dead
)

// member is an agent's record of another node.
type member struct {
	liveness liveness
	// readiness is known only while the member is heard, and isSwitchStopped only while it is unattended.
	readiness       readiness
	isSwitchStopped bool
}

func (m member) isUnattended() bool { return m.liveness == inGrace || m.liveness == pastGrace }

// countOthers returns how many nodes other than me have a liveness in the given range.
func (a *agent) countOthers(me nodeID, from, to liveness) (count int) {
	for id := range numNodes {
		if id != me && a.members[id].liveness >= from && a.members[id].liveness <= to {
			count++
		}
	}
	return count
}

func (a *agent) hearsAnyAgent(me nodeID) bool { return a.countOthers(me, heard, heard) > 0 }

// isAlone follows state.GossipState.Alone.
func (a *agent) isAlone(me nodeID) bool {
	return !a.hearsAnyAgent(me) && a.countOthers(me, suspected, pastGrace) > 1
}

// keepsAddresses follows the Detector's method of that name.
func (a *agent) keepsAddresses(me, other nodeID) bool {
	m := a.members[other]
	return m.isUnattended() && !m.isSwitchStopped && (m.liveness == inGrace || !a.hearsAnyAgent(me))
}

// contactWith follows the function of that name in package egress.
func (a *agent) contactWith(me, other nodeID) Contact {
	switch other {
	case noNode:
		return Nobody
	case me:
		return Self
	}
	m := a.members[other]
	switch {
	case m.liveness == suspected, a.keepsAddresses(me, other):
		return Silent
	case m.liveness != heard, m.readiness == unable:
		return Gone
	case m.readiness == ready, m.readiness == noRouter:
		return Heard
	}
	return Lagging
}

// probe returns the record of the node other that the agent on me has after the next gossip message or ping.
func (w *world) probe(me, other nodeID) member {
	target := &w.nodes[other]
	m := w.nodes[me].members[other]
	switch {
	case w.nodes[me].gossips() && target.gossips():
		return member{liveness: heard, readiness: target.readiness}
	case target.fault == poweredOff:
		return member{liveness: dead}
	case m.liveness == heard:
		return member{liveness: suspected}
	case m.isUnattended():
		m.isSwitchStopped = !target.forwards()
	}
	return m
}

// memberTimer returns the delay after which the agent on me changes its record of the node other by itself.
func (a *agent) memberTimer(me, other nodeID) delay {
	switch m := a.members[other]; {
	case m.liveness == suspected:
		return memberTimeout
	case m.liveness == inGrace:
		return grace
	case m.liveness == pastGrace && !a.keepsAddresses(me, other):
		return memberExpiry
	}
	return never
}

// expireMember fires the timer with the given delay for the node other. It fires in all agents at once, so that their
// reactions race.
func (w *world) expireMember(other nodeID, timer delay) {
	target := &w.nodes[other]
	for id := range numNodes {
		n := &w.nodes[id]
		if n.memberTimer(id, other) == timer {
			m := member{liveness: n.members[other].liveness + 1}
			m.isSwitchStopped = m.isUnattended() && !target.forwards()
			n.setMember(other, m)
		}
	}
	if timer == grace && target.holds {
		w.cause = outage // The address is meant to move now, although its holder works.
	}
}

func (a *agent) setMember(id nodeID, m member) {
	a.members[id] = m
	a.wroteStatus = false
}

// trueReadiness returns the readiness that the node's agent reaches once it has noticed its own condition.
func (n *node) trueReadiness() readiness {
	switch n.fault {
	case switchDown:
		if n.ovs.IsLost() && !n.isSwitchOverdue {
			return restarting
		}
		return unable
	case apiLost:
		return stale
	}
	if n.router != Working {
		return noRouter
	}
	return ready
}
