package ownership

import (
	"slices"

	"towtank/agent/boundary"
)

// This file defines the faults, and the events that an administrator causes. Both can happen in any state.

// fault is a failure that the exhaustive search injects into a node. A node has one fault at a time.
type fault uint8

const (
	healthy fault = iota
	poweredOff
	agentAndSwitchDown // the node still replies to pings
	agentDown          // the node still forwards
	gossipBlocked
	switchDown
	apiLost     // the agent notices after a while
	watchesHang // the agent never notices
	noRoom      // the node cannot take the address, and no other node knows
	routerLost  // or the link of the address's card
	numFaults
)

var faultTexts = [numFaults]string{
	poweredOff:         "LOSES POWER",
	agentAndSwitchDown: "LOSES ITS AGENT AND SWITCH",
	agentDown:          "LOSES ITS AGENT",
	gossipBlocked:      "LOSES THE GOSSIP",
	switchDown:         "LOSES ITS SWITCH",
	apiLost:            "LOSES THE API SERVER",
	watchesHang:        "LOSES ITS WATCHES UNNOTICED",
	noRoom:             "RUNS OUT OF ROOM",
	routerLost:         "LOSES ITS ROUTER",
}

func (n *node) runsAgent() bool {
	return n.fault != poweredOff && n.fault != agentAndSwitchDown && n.fault != agentDown
}

func (n *node) forwards() bool {
	return n.fault != poweredOff && n.fault != agentAndSwitchDown && n.fault != switchDown
}

func (n *node) gossips() bool { return n.runsAgent() && n.fault != gossipBlocked }
func (n *node) reachesAPI() bool {
	return n.runsAgent() && n.fault != apiLost && n.fault != watchesHang
}
func (n *node) serves() bool { return n.holds && n.forwards() }

// cause classifies faults and events by how much they may disturb the address, least first.
type cause uint8

const (
	standbyFault  cause = iota // a fault of a node without the address, or a repair
	sharedFault                // a fault of all nodes, from which they recover soon after each other
	harmlessFault              // a fault after which the holder still forwards
	plannedChange              // a change of labels or cordons
	outage                     // anything else
)

func (m *model) addFaults(l *stepList) {
	if l.from.faults == m.maxFaults {
		return
	}
	for id := range numNodes {
		for f := poweredOff; f < numFaults; f++ {
			isWanted := m.faultKinds == nil || slices.Contains(m.faultKinds, f)
			if isWanted && l.from.nodes[id].fault == healthy {
				l.push(id, faultTexts[f]).inject(id, f)
			}
		}
	}
	if m.sharedFaults {
		addSharedFaults(l)
	}
}

func (w *world) inject(id nodeID, f fault) {
	n := &w.nodes[id]
	n.fault = f
	w.faults++
	switch {
	case n.serves():
		w.cause = max(w.cause, harmlessFault)
	case n.holds:
		w.cause = outage
	}
	if f == poweredOff {
		n.holds = false
	}
	if !n.runsAgent() {
		n.agent = agent{}
	}
}

func (m *model) addEvents(l *stepList) {
	w := l.from
	if w.events == m.maxEvents {
		return
	}
	add := func(id nodeID, text string, c cause) *world {
		next := l.push(id, text)
		next.events++
		next.cause = max(next.cause, c)
		return next
	}
	for id := range numNodes {
		if !w.api.shuttingDown.has(id) {
			add(id, "ANNOUNCES ITS SHUTDOWN", plannedChange).api.shuttingDown |= setOf(id)
		}
		if w.nodes[id].fault != healthy && !w.sharing.has(id) {
			add(id, "IS REPAIRED", standbyFault).repair(id)
		}
		if w.api.selected.has(id) {
			add(id, "LEAVES THE POOL", plannedChange).api.selected &^= setOf(id)
		} else {
			add(id, "JOINS THE POOL", plannedChange).api.selected |= setOf(id)
		}
		if w.api.cordoned.has(id) {
			add(id, "IS UNCORDONED", plannedChange).api.cordoned &^= setOf(id)
		} else {
			add(id, "IS CORDONED", plannedChange).api.cordoned |= setOf(id)
		}
	}
	if w.api.hasEgress {
		next := add(noNode, "THE EGRESS IS DELETED", outage)
		next.api.hasEgress = false
		next.api.status = noNode
	} else {
		add(noNode, "THE EGRESS IS CREATED", outage).api.hasEgress = true
	}
}

// repair ends the fault of a node. An agent that starts remembers nothing. Before it decides anything, it lists the API
// objects, and gets the members and the claims from the agents that it can reach.
func (w *world) repair(id nodeID) {
	n := &w.nodes[id]
	wasRunning := n.runsAgent()
	if n.fault == gossipBlocked && w.hasStatusOverruledClaim() {
		w.cause = outage
	}
	n.fault = healthy
	if wasRunning {
		return
	}
	n.readiness = restarting
	n.cache = w.api
	for other := range numNodes {
		if other == id {
			continue
		}
		n.members[other] = w.probe(id, other)
		if peer := &w.nodes[other]; peer.gossips() && peer.claim.supersedes(n.claim) {
			n.claim = peer.claim
		}
	}
}

// hasStatusOverruledClaim reports whether a node yields to the holder in the status, while some agent still has that
// node's claim, and the claim supersedes the holder's. This is a known limit: if the gossip returns at that moment, the
// holder yields too. The search allows that gap, but a node must take the address again without any timeout.
func (w *world) hasStatusOverruledClaim() bool {
	holder := w.api.status
	if holder == noNode || !w.nodes[holder].holds {
		return false
	}
	for id := range numNodes {
		c := w.nodes[id].claim
		rival := c.claimant()
		if rival == noNode || rival == holder || c.grade == boundary.GradeVacant {
			continue
		}
		yields := !w.nodes[rival].holds || w.nodes[rival].wasInStatus
		if yields && c.supersedes(w.nodes[holder].claim) {
			return true
		}
	}
	return false
}
