package membership

import (
	"maps"
	"slices"
	"time"

	"towtank/agent/boundary"
)

// A node whose agent is down goes on forwarding, but cannot remove its addresses. If another node takes them, two nodes
// answer for each. This file decides when such a node should keep its addresses instead.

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

// SetGrace sets the grace period: how long a node keeps its addresses after its agent has stopped responding, provided
// that its Open vSwitch still forwards. A period that is not longer than the Detector's timeout has no effect.
func (d *Detector) SetGrace(grace time.Duration) { d.grace = grace }

// SetOwnReadiness records whether this node's own Open vSwitch works, according to the node's readiness r. A ping
// through another node's switch passes through this node's switch too, so a missing reply proves nothing while this
// node's switch is down.
func (d *Detector) SetOwnReadiness(r boundary.Readiness) {
	works := r != boundary.Recovering && r != boundary.Unable
	if works && d.isOwnSwitchDown {
		d.ownSwitchTrustedAt = d.seams.Now().Add(recoveryPeriod)
	}
	d.isOwnSwitchDown = !works
}

// GraceLeft returns how much of its grace period (see SetGrace) the named node has left. It returns 0 unless the node's
// agent has timed out and the node's switch is believed to forward.
func (d *Detector) GraceLeft(name string) time.Duration {
	m := d.watched[name]
	if m == nil || m.state != unattended || m.switchResult != SwitchForwards {
		return 0
	}
	return max(m.graceEnd.Sub(d.seams.Now()), 0)
}

// AdoptGrace records another agent's report that the named node keeps its addresses for the duration left, although its
// agent is down (see GraceLeft). Call it after Adopt has added the node with isUnattended set. It does nothing if this
// agent has no grace period, or already allows the node that much time.
func (d *Detector) AdoptGrace(name string, left time.Duration) {
	if m := d.watched[name]; m != nil && m.state == unattended && left > d.GraceLeft(name) && d.hasGrace() {
		m.graceEnd = d.seams.Now().Add(min(left, d.grace))
		m.switchResult = SwitchForwards
		m.isHearsay = true
		d.reportDoubt(m)
	}
}

// EndHearsay records that another agent reports the named node as unattended, with no grace left. From now on, this
// agent's own pings through the node's switch decide.
func (d *Detector) EndHearsay(name string) {
	if m := d.watched[name]; m != nil {
		m.isHearsay = false
	}
}

// checkHearsay exchanges the gossip state with a random responsive agent if a node keeps its addresses on hearsay
// alone. That state reports whether the node has any grace left. The pause between two exchanges doubles each time.
func (d *Detector) checkHearsay() {
	now := d.seams.Now()
	due := d.watchedWhere(func(m *member) bool { return m.isHearsay && d.isDoubted(m) && !now.Before(m.nextExchange) })
	if len(due) == 0 || !d.hearsAnyAgent() {
		return
	}
	for _, name := range due {
		m := d.watched[name]
		m.exchangeDelay = max(2*m.exchangeDelay, slowTick)
		m.nextExchange = now.Add(m.exchangeDelay)
	}
	responsive := slices.DeleteFunc(slices.Sorted(maps.Keys(d.members)), d.IsWatched)
	d.seams.Join(responsive[d.seams.Random(len(responsive))])
}

func (d *Detector) hasGrace() bool { return d.grace > d.timeout }

// keepsAddresses reports whether the member m, whose agent does not respond, should keep its addresses. That is so
// during the grace period (see SetGrace), and for as long as this agent may itself be the one that is cut off from the
// gossip. It is false for a dead member, and for one whose agent has timed out and whose switch has stopped.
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
	return d.mayBeCutOff()
}

// mayBeCutOff reports whether it is more likely that this agent's gossip is blocked than that the other agents are
// down. That is so if it hears no agent, although several other nodes have not been declared dead. With only one such
// node, both causes are equally likely.
func (d *Detector) mayBeCutOff() bool {
	if d.hearsAnyAgent() {
		return false
	}
	answering := d.watchedWhere(func(m *member) bool { return m.state != dead })
	return len(answering) > 1
}

func (d *Detector) hearsAnyAgent() bool { return len(d.members) > len(d.watched) }

// isRejoining reports whether this agent has regained contact with another agent within the last recoveryPeriod, after
// it had heard none. It needs that time to find the remaining agents, and must not yet conclude that their nodes are
// down.
func (d *Detector) isRejoining() bool { return d.seams.Now().Before(d.rejoiningUntil) }

// isUnreachable reports whether the member m was declared dead on weak evidence, because no other node replied to pings
// either. That holds only while this agent hears no other agent, or has only just regained contact.
func (d *Detector) isUnreachable(m *member) bool {
	return m.state == dead && m.unconfirmed && (!d.hearsAnyAgent() || d.isRejoining())
}

// mayStillHold reports whether the member m, whose agent does not respond, may still be serving its addresses.
func (d *Detector) mayStillHold(m *member) bool { return d.keepsAddresses(m) || d.isUnreachable(m) }

// isDoubted reports whether the member m no longer counts as alive, but may still be serving its addresses.
func (d *Detector) isDoubted(m *member) bool { return m.state != suspected && d.mayStillHold(m) }

// reportDoubt calls Seams.Changed if the Detector has changed its mind about whether the member m may still be serving
// its addresses (see mayStillHold).
func (d *Detector) reportDoubt(m *member) {
	if doubt := d.mayStillHold(m); doubt != m.reportedDoubt {
		m.reportedDoubt = doubt
		d.seams.Changed()
	}
}

// probeSwitch pings through the Open vSwitch of the member m, records the result, and then calls done. It does neither
// of the last two if the member's record was replaced or removed meanwhile, or this node has lost its network. A ping
// without a reply is repeated once, because that result makes the member's addresses move.
func (d *Detector) probeSwitch(m *member, done func()) {
	if d.seams.PingThroughSwitch == nil {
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
//   - This agent knows the member only from another agent's report, and has had no reply yet. This node may have joined
//     after the member's agent stopped, and the member then has no route to this node. See also EndHearsay.
func (d *Detector) recordSwitchResult(m *member, result SwitchResult) {
	isOwnFault := d.isOwnSwitchDown || d.seams.Now().Before(d.ownSwitchTrustedAt)
	if result == SwitchUnknown && m.isHearsay {
		// If no route uses the tunnel, lost pings have this result until the first reply.
		result = SwitchStopped
	}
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
