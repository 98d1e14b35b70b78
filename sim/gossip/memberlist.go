package gossip

import (
	"net/netip"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/membership"
)

// This file is the model of hashicorp/memberlist. A change enters the lists of all connected agents at once, so the
// model needs no retransmissions. Each agent's Gossip learns of the change later, from a message.

// entry is what one agent's memberlist knows about a node.
type entry struct {
	isMember bool
	// isReported is set while the agent's Gossip counts the node as a member.
	isReported bool
	// isRefuting is set for a member that was declared dead, until its refutation has arrived.
	isRefuting bool
	// serial is the agent.serial of the node's agent process that was last heard of, or 0 if none ever was.
	serial   int
	metadata membership.Metadata
	// timeout runs while the member does not respond.
	timeout boundary.Timer
	// suspectedAt is when memberlist begins to suspect the member. It is valid while timeout runs.
	suspectedAt time.Time
}

// entry returns the agent's entry for a node. The pointer is valid until the next call.
func (a *agent) entry(id nodeID) *entry {
	if int(id) >= len(a.list) {
		a.list = append(a.list, make([]entry, len(a.members.names)-len(a.list))...)
	}
	return &a.list[id]
}

func (a *agent) hasMember(id nodeID) bool { return int(id) < len(a.list) && a.list[id].isMember }

func (e *entry) isSuspected(now time.Time) bool {
	return e.timeout != nil && !now.Before(e.suspectedAt)
}

func (e *entry) stopTimeout() {
	if e.timeout != nil {
		e.timeout.Stop()
		e.timeout = nil
	}
}

// report tells the agent's Gossip the present state of a node's entry. Like memberlist, it therefore never reports an
// older state after a newer one, in whatever order the messages arrive.
func (a *agent) report(id nodeID) {
	m := a.members
	switch e := a.entry(id); {
	case e.isRefuting:
	case e.isMember:
		e.isReported = true
		a.gossip.MemberAlive(m.time(), m.names[id], netip.Addr{}, e.metadata)
	case e.isReported:
		e.isReported = false
		a.gossip.MemberGone(m.time(), m.names[id], e.metadata)
	}
}

// admit records that the other agent is alive, with its present metadata. It returns true if the caller must report the
// entry. An agent that was declared dead must refute that first, so admit itself arranges to report it later.
func (a *agent) admit(other *agent) (mustReport bool) {
	e := a.entry(other.id)
	e.stopTimeout()
	metadata := other.entry(other.id).metadata
	if e.isMember && e.serial == other.serial && e.metadata == metadata {
		return false
	}
	wasDeclaredDead := !e.isMember && e.serial == other.serial
	e.isMember = true
	e.serial = other.serial
	e.metadata = metadata
	if !wasDeclaredDead {
		return true
	}
	e.isRefuting = true
	a.postAfter(a.members.refutationTime(), true, "admits "+other.node, func() {
		a.entry(other.id).isRefuting = false
		a.report(other.id)
	})
	return false
}

// refutationTime returns a random delay of less than maxRefutationTime.
func (m *Members) refutationTime() time.Duration {
	return time.Duration(m.Random(int(maxRefutationTime/time.Millisecond))) * time.Millisecond
}

// hearOf sends the agent a message that the other agent is alive, unless it already knows.
func (a *agent) hearOf(other *agent) {
	if a.admit(other) {
		a.post(func() { a.report(other.id) })
	}
}

// advertise takes over the metadata of the agent's Gossip, and sends it to the connected agents that have this member,
// or are its members. An agent that has just replaced a member thus hears of this one without an exchange.
func (a *agent) advertise() {
	*a.entry(a.id) = entry{isMember: true, serial: a.serial, metadata: a.gossip.Metadata()}
	a.report(a.id)
	for _, other := range a.members.agents {
		if other != a && a.reaches(other) && (other.hasMember(a.id) || a.hasMember(other.id)) {
			other.hearOf(a)
		}
	}
}

// announceLeave tells the reachable agents that this agent leaves on purpose.
func (a *agent) announceLeave() {
	for _, other := range a.members.agents {
		if other == nil || !other.hasMember(a.id) || !a.members.Reachable(a.node, other.node) {
			continue
		}
		e := other.entry(a.id)
		e.stopTimeout()
		e.isMember = false
		e.metadata = membership.Leaving
		other.post(func() { other.report(a.id) })
	}
}

// join exchanges the members and the state of two connected agents. The members that only one of them had then hear of
// each other by gossip. The caller must call carryOut for the agent a.
func (a *agent) join(other *agent) {
	ours := a.membersUnknownTo(other)
	theirs := other.membersUnknownTo(a)
	a.mergeList(other)
	other.mergeList(a)
	for _, x := range ours {
		for _, y := range theirs {
			if x.reaches(y) {
				x.hearOf(y)
				y.hearOf(x)
			}
		}
	}
	a.exchangeState(other)
	other.carryOut()
}

// membersUnknownTo returns this agent, and its running members that the other agent does not have.
func (a *agent) membersUnknownTo(other *agent) []*agent {
	unknown := []*agent{a}
	for id, member := range a.members.agents {
		if member != a && a.hasMember(nodeID(id)) && !other.hasMember(nodeID(id)) && member.isRunning() {
			unknown = append(unknown, member)
		}
	}
	return unknown
}

// mergeList adds the members of the other agent to this agent's list, and reports them at once. A member that does not
// respond is added only if this agent has never heard of it, because it cannot refute a death. If the other agent
// already suspects such a member, the member is passed to Gossip.PeerSuspects instead.
func (a *agent) mergeList(other *agent) {
	for i, theirs := range other.list {
		id := nodeID(i)
		switch ours, member := a.entry(id), a.members.agents[id]; {
		case !theirs.isMember || (ours.isMember && ours.isReported):
		case a.reaches(member):
			a.admit(member)
			a.report(id)
		case theirs.isSuspected(a.members.time()):
			a.gossip.PeerSuspects(a.members.time(), a.members.names[id], theirs.metadata)
		case ours.serial == 0:
			*ours = entry{isMember: true, serial: theirs.serial, metadata: theirs.metadata}
			a.report(id)
			a.startTimeout(id)
		}
	}
}

// probeMembers looks for members that have stopped responding, that respond again, or that have dropped this agent.
func (a *agent) probeMembers() {
	for i := range a.list {
		id := nodeID(i)
		if !a.list[id].isMember || id == a.id {
			continue
		}
		wasMissing := a.list[id].timeout != nil
		switch other := a.members.agents[id]; {
		case !a.reaches(other):
			if !wasMissing {
				a.startTimeout(id)
			}
		case other.hasPeers && !other.hasMember(a.id): // This agent learns that it was dropped, and refutes that.
			a.join(other)
			a.carryOut()
		case wasMissing:
			a.hearOf(other)
			if other.hasMember(a.id) { // It has missed changes if it was paused.
				other.hearOf(a)
			}
			a.exchangeState(other) // as the next periodic exchange would
			a.carryOut()
			other.carryOut()
		}
	}
}

// startTimeout declares a member dead after memberlistTimeout, unless the member responds by then.
func (a *agent) startTimeout(id nodeID) {
	a.entry(id).suspectedAt = a.members.time().Add(probeTime)
	a.entry(id).timeout = a.postAfter(memberlistTimeout, false, "misses "+a.members.names[id], func() {
		e := a.entry(id)
		e.stopTimeout()
		if e.isMember && !a.reaches(a.members.agents[id]) {
			e.isMember = false
			a.report(id)
		}
	})
}
