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

// SetOwnSwitch records whether this node's own switch works. A ping through another node's switch passes it too.
func (d *Detector) SetOwnSwitch(works bool) {
	if works && d.isOwnSwitchDown {
		d.ownSwitchTrustedAt = d.seams.Now().Add(recoveryPeriod)
	}
	d.isOwnSwitchDown = !works
}

// GraceLeft returns how much longer the named node keeps its addresses although its agent is down, or 0.
func (d *Detector) GraceLeft(name string) time.Duration {
	m := d.watched[name]
	if m == nil || m.state != unattended || m.switchResult != SwitchForwards {
		return 0
	}
	return max(m.graceEnd.Sub(d.seams.Now()), 0)
}

// AdoptGrace takes over another agent's result of GraceLeft for a node that Adopt has added as unattended.
func (d *Detector) AdoptGrace(name string, left time.Duration) {
	if m := d.watched[name]; m != nil && m.state == unattended && left > d.GraceLeft(name) && d.hasGrace() {
		m.graceEnd = d.seams.Now().Add(min(left, d.grace))
		m.switchResult = SwitchForwards
		m.isHearsay = true
		d.reportDoubt(m)
	}
}

func (d *Detector) hasGrace() bool { return d.grace > d.timeout }

// keepsAddresses reports whether m is an unresponsive member whose addresses should stay where they are. That is so
// during the grace, and for as long as this agent may itself be the one that is cut off from the gossip.
func (d *Detector) keepsAddresses(m *member) bool {
	switch {
	case m.state == suspected:
		return d.hasGrace()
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

// isDoubted reports whether the member m no longer counts as alive, but may still hold addresses.
func (d *Detector) isDoubted(m *member) bool { return m.state != suspected && d.mayStillHold(m) }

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
			d.recordSwitchResult(m, result)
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

// recordSwitchResult records the result of a ping through the switch of the member m. A missing reply is not held
// against the member in two cases:
//   - This node's own switch is down, or has only just come back.
//   - Only other agents have had a reply. This node may have joined after the member's agent stopped, and the member
//     then has no route to it.
func (d *Detector) recordSwitchResult(m *member, result SwitchResult) {
	isOwnFault := d.isOwnSwitchDown || d.seams.Now().Before(d.ownSwitchTrustedAt)
	switch {
	case result != SwitchStopped:
		m.switchResult = result
		m.isHearsay = false
	case !isOwnFault && !m.isHearsay:
		m.switchResult = SwitchStopped
	case m.switchResult == SwitchUnknown:
		m.switchResult = SwitchForwards
	}
}
