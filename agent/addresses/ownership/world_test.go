package ownership

import (
	"cmp"
	"math/bits"

	"towtank/agent/boundary"
)

// This file defines the states of the search: a cluster of three nodes, with one Egress that has one pool address.

// nodeID identifies a node. With failback, the hash of the address prefers the node with the lower number.
type nodeID uint8

const (
	numNodes nodeID = 3
	noNode          = numNodes
)

func (id nodeID) String() string { return [...]string{"n0", "n1", "n2", ""}[id] }

// nodeSet has one bit for each node.
type nodeSet uint8

func setOf(ids ...nodeID) (set nodeSet) {
	for _, id := range ids {
		set |= 1 << id
	}
	return set
}

func (s nodeSet) has(id nodeID) bool { return s&setOf(id) != 0 }

// world is one state of the cluster. It has no pointers, so an assignment copies it.
type world struct {
	nodes [numNodes]node
	api   objects
	// faults and events count those that have happened, and cause is the most disruptive of them.
	faults, events uint8
	cause          cause
	// sharing has the nodes that have yet to recover from a fault of all nodes.
	sharing nodeSet
}

// objects is the content of the API server, or an agent's cache of it.
type objects struct {
	hasEgress                        bool
	selected, cordoned, shuttingDown nodeSet
	// status is the holder according to the status of the Egress.
	status nodeID
}

func (o objects) gradeOf(id nodeID) boundary.Grade {
	switch {
	case !o.hasEgress, !o.selected.has(id):
		return boundary.GradeBarred
	case o.shuttingDown.has(id):
		return boundary.GradeImpaired
	case o.cordoned.has(id):
		return boundary.GradeCordoned
	}
	return boundary.GradeReady
}

// node is a machine. The address stays on it when its agent stops.
type node struct {
	fault fault
	holds bool
	agent
}

// agent is the memory of an agent process. It is zero while the process does not run.
type agent struct {
	cache     objects
	claim     claim // the highest that the agent knows
	readiness readiness
	members   [numNodes]member
	// sawClaimantLeave is set if the cache has shown the claimant become barred in the present term.
	sawClaimantLeave bool
	holderMemory
	health
}

// holderMemory is what an agent remembers only while its node holds the address.
type holderMemory struct {
	// wasInStatus is set if the status named this node at the previous decision.
	wasInStatus bool
	// wroteStatus is set if the agent has written the status since the last change of the members or the objects.
	wroteStatus bool
}

// claim is a compact boundary.Claim. The term is zero if there is no claim. No two nodes use the same term.
type claim struct {
	term, revision uint8
	holder         nodeID
	grade          boundary.Grade
	isReleased     bool
}

// claimant returns the node that the claim names. The gossip hides released claims from the agent.
func (c claim) claimant() nodeID {
	if c.term == 0 || c.isReleased {
		return noNode
	}
	return c.holder
}

// supersedes reports whether c replaces the other claim, as in membership.Claims.Merge.
func (c claim) supersedes(other claim) bool {
	switch {
	case c.term != other.term:
		return c.term > other.term
	case c.isReleased, other.isReleased:
		return !other.isReleased
	}
	return cmp.Or(cmp.Compare(c.revision, other.revision), cmp.Compare(c.grade, other.grade)) > 0
}

func (w *world) highestTerm() uint8 {
	return max(w.nodes[0].claim.term, w.nodes[1].claim.term, w.nodes[2].claim.term)
}

// renumberClaims keeps the number of states finite. Only the order of terms matters, so they become 2, 4 and 6, which
// leaves room for a new term between any two. The revisions within each term become 1, 2 and 3.
func (w *world) renumberClaims() {
	var terms uint8
	var revisions [8]uint8 // by term
	for id := range numNodes {
		c := &w.nodes[id].claim
		if c.term != 0 {
			terms |= 1 << c.term
			revisions[c.term] |= 1 << c.revision
		}
	}
	for id := range numNodes {
		c := &w.nodes[id].claim
		if c.term != 0 {
			c.revision = rankIn(revisions[c.term], c.revision)
			c.term = 2 * rankIn(terms, c.term)
		}
	}
}

// rankIn returns how many numbers in the bit set are at most n.
func rankIn(set, n uint8) uint8 { return uint8(bits.OnesCount8(set << (7 - n))) }

// starts lists the settled clusters from which the search begins.
var starts = []struct {
	name  string
	world world
}{
	{"n0 holds the address", settledWorld(setOf(0, 1, 2), 0)},
	{"n1 holds the address, and the pool does not select n0", settledWorld(setOf(1, 2), 1)},
	{"there is no Egress", settledWorld(setOf(0, 1, 2), noNode)},
}

func settledWorld(selected nodeSet, holder nodeID) world {
	w := world{api: objects{hasEgress: holder != noNode, selected: selected, status: holder}}
	for id := range numNodes {
		n := &w.nodes[id]
		n.cache = w.api
		n.holds = id == holder
		n.wasInStatus = n.holds
		if holder != noNode {
			n.claim = claim{term: 2, revision: 1, holder: holder, grade: boundary.GradeReady}
		}
	}
	return w
}
