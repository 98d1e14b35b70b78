package membership

import "time"

// A node whose agent is down goes on forwarding, but cannot remove its addresses. If another node takes them, two nodes
// answer for each. This file decides when such a node should rather keep its addresses.

// SwitchResult is the result of a ping through the Open vSwitch of another node.
type SwitchResult int

const (
	// SwitchUnknown means that no ping could be sent that way, for example because there is no tunnel to the node.
	SwitchUnknown SwitchResult = iota
	// SwitchForwards means that the node replied.
	SwitchForwards
	// SwitchStopped means that the node did not reply.
	SwitchStopped
)

// SetGrace sets how long a node keeps its addresses after its agent has stopped responding, provided that its switch
// still forwards. A grace that is not longer than the Detector's timeout has no effect.
func (d *Detector) SetGrace(grace time.Duration) { d.grace = grace }

func (d *Detector) hasGrace() bool { return d.grace > d.timeout }

// keepsAddresses reports whether m is an unattended member whose addresses should stay where they are. That is so
// during the grace, and for as long as this agent may itself be the one that is cut off from the gossip.
func (d *Detector) keepsAddresses(m *member) bool {
	switch {
	case m.state != unattended, m.switchResult == SwitchStopped:
		return false
	case m.switchResult == SwitchForwards && d.seams.Now().Before(m.graceEnd):
		return true
	case d.isRejoining():
		return m.reportedDoubt
	}
	return d.mayBeCutOff(m.switchResult)
}

// mayBeCutOff reports whether it is more likely that this agent's gossip is blocked than that the other agents are
// down. If only one other node is unresponsive, both are equally likely. That node then gets the benefit of the doubt
// only if a grace is set and its switch, whose state is given, is known to forward.
func (d *Detector) mayBeCutOff(result SwitchResult) bool {
	if d.hearsAnyAgent() {
		return false
	}
	answering := d.watchedWhere(func(m *member) bool { return m.state != dead })
	return len(answering) > 1 || (d.hasGrace() && result == SwitchForwards)
}

func (d *Detector) hearsAnyAgent() bool { return len(d.members) > len(d.watched) }

// isRejoining reports whether this agent has just heard another one, after it had heard none. It then needs a moment to
// find the remaining agents, and must not yet conclude that their nodes are down.
func (d *Detector) isRejoining() bool { return d.seams.Now().Before(d.rejoiningUntil) }

// isUnreachable reports whether m was declared dead while no other node replied either, and this agent has had no
// chance since to confirm that.
func (d *Detector) isUnreachable(m *member) bool {
	return m.state == dead && m.unconfirmed && (!d.hearsAnyAgent() || d.isRejoining())
}

// mayStillHold reports whether the member m may still hold addresses, although it does not count as alive.
func (d *Detector) mayStillHold(m *member) bool { return d.keepsAddresses(m) || d.isUnreachable(m) }

// reportDoubt calls Seams.Changed if the result of mayStillHold has changed for the member m.
func (d *Detector) reportDoubt(m *member) {
	if doubt := d.mayStillHold(m); doubt != m.reportedDoubt {
		m.reportedDoubt = doubt
		d.seams.Changed()
	}
}

// probeSwitch finds out whether the switch of the member m forwards, and then calls done, unless the member has
// responded in the meantime. It sends no ping if the result could not matter. A ping without a reply is repeated once,
// because it makes the member's addresses move.
func (d *Detector) probeSwitch(m *member, done func()) {
	matters := d.hasGrace() || !d.hearsAnyAgent()
	if d.seams.PingThroughSwitch == nil || !matters {
		m.switchResult = SwitchUnknown
		done()
		return
	}
	finish := func(result SwitchResult) {
		m.busy = false
		if d.watches(m) && !d.network.isolated {
			m.switchResult = result
			done()
		}
	}
	m.busy = true
	d.seams.PingThroughSwitch(m.name, func(result SwitchResult) {
		if result == SwitchStopped {
			d.seams.PingThroughSwitch(m.name, finish)
		} else {
			finish(result)
		}
	})
}
