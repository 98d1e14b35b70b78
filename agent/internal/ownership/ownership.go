// Package ownership decides whether this node should hold an address from an ExternalIPPool. Each node decides only
// about itself, and assumes nothing about what the others will do. The holder publishes its grade in its claim, and a
// node with a strictly better grade takes the address. Start with Decide.
//
// Package egress gathers the Situation and carries out the Decision. The tests search all interleavings of three nodes
// that follow Decide.
package ownership

import "towtank/agent/boundary"

// Contact describes a node that a claim or a status names, as this node sees it.
type Contact int

const (
	// Nobody means that no node is named.
	Nobody Contact = iota
	// Self is this node.
	Self
	// Heard is a node whose agent takes part in the gossip and is ready.
	Heard
	// Lagging is a node whose agent takes part in the gossip, but is restarting or has lost the API server.
	Lagging
	// Silent is a node that is assumed to forward, although no gossip arrives from its agent.
	Silent
	// Gone is a node that is down or cannot forward.
	Gone
)

// Named is a node that a claim or a status names as the holder of the address.
type Named struct {
	Node    string
	Contact Contact
	// Grade is that node's grade according to the API objects that this node has.
	Grade boundary.Grade
	// LosesTie is set if this node should have the address rather than that node, when both have the same grade.
	LosesTie bool
	// CannotDrop is set if that node's agent seems to be down, while the address still works there. If another node
	// took the address, both would answer for it.
	CannotDrop bool
}

// Situation is everything that one node knows about one address that an Egress or a Service has. Once none has it, the
// node drops the address and releases its claim, which needs no decision.
type Situation struct {
	// Holds is set if this node has taken the address and has not dropped it since.
	Holds bool
	// Grade is this node's own grade.
	Grade boundary.Grade

	// Unable is set if this node cannot forward, or is leaving the gossip.
	Unable bool
	// Restarting is set while this node's agent or switch is restarting.
	Restarting bool
	// Stale is set while this node knows that its API objects may be out of date.
	Stale bool
	// Isolated is set while this node has no network, and afterwards until it has the present claims.
	Isolated bool
	// Alone is set if this node hears no other agent, although several may be running.
	Alone bool

	// Claimant is the node with the highest claim, and Claimed is the grade in that claim. Ungraded is set if the claim
	// has no grade, because an agent of version 0.5 has made it or passed it on.
	Claimant Named
	Claimed  boundary.Grade
	Ungraded bool
	// ClaimantWasEligible is set if this node has seen the claimant with a better grade than barred in the present
	// term.
	ClaimantWasEligible bool
	// Status is the holder according to the status in the API.
	Status Named
	// Overwritten is set if Status has just replaced this node as the holder in the status.
	Overwritten bool
	// Yielding is set if this node holds the address and expects another node to take it by the schedule of earlier
	// releases, whose agents may send no claim. It must not be set otherwise: two holders could each yield to the
	// other, one because of the status and one because of a claim.
	Yielding bool
}

// Action is what a node should do about an address.
type Action int

const (
	// None leaves the address where it is. A node that was taking the address stops doing so.
	None Action = iota
	// Take configures the address, and then claims it. The node first gives each better candidate one step of time.
	Take
	// Claim publishes that this node holds the address, with its present grade.
	Claim
	// Drop removes the address from this node.
	Drop
	// DropLater is like Drop, but first gives another node time to take the address.
	DropLater
	// Vacate publishes that this node does not hold the address, although the claim names it.
	Vacate
)

// Decision is the result of Decide.
type Decision struct {
	Action Action
	// Holder is the node that is believed to hold the address, with the grade that a candidate has to beat. Its Contact
	// is Nobody if the address is free.
	Holder Named
}

// Decide returns the next thing that this node should do about an address. Call it again after each action, and
// whenever the situation changes.
func Decide(s Situation) Decision {
	holder := s.holder()
	d := Decision{Holder: holder}
	switch {
	case s.Holds && s.Unable:
		d.Action = Drop
	case s.Holds:
		d.Action = s.asHolder(holder)
	case holder.Contact == Self:
		d.Action = Vacate
	case s.mayTake(holder):
		d.Action = Take
	}
	return d
}

// Bid returns the grade with which this node competes for the address. A node that may lack the latest API objects
// takes an address only if no other node can, but keeps one that it has.
func (s Situation) Bid() boundary.Grade {
	if s.Stale || s.Restarting {
		return max(s.Grade, boundary.GradeUnsure)
	}
	return s.Grade
}

// holder returns the node that this node believes to hold the address, with the grade that a candidate has to beat. Its
// Contact is Nobody if the address is free.
//
// The claim normally decides. The status is used where claims may be missing: they do not reach this node from a silent
// one, and they are lost when all agents restart.
func (s Situation) holder() Named {
	claimStands := s.Claimant.Contact != Nobody && s.Claimant.Contact != Gone && s.Claimed != boundary.GradeVacant
	switch {
	case claimStands:
		holder := s.Claimant
		holder.Grade = s.claimantGrade()
		return holder
	case s.Status.Node == s.Claimant.Node: // The claim is the later news about that node.
	case s.Stale && s.Claimant.Contact != Nobody: // The status is older than the claim.
	case s.Status.Contact == Silent, s.Status.Contact == Lagging && s.Claimant.Contact == Nobody:
		holder := s.Status
		if s.Stale {
			holder.Grade = boundary.GradeReady
		}
		return holder
	}
	return Named{}
}

// claimantGrade returns the grade of the node with the highest claim. A ready node is trusted to grade itself. If
// candidates judged it too, one whose watches hang unnoticed would take the address again and again.
//
// The exception is a node that this one has seen become barred. Its own word would come later, or never if it has just
// died. A node whose watches hang sees no change, so the exception cannot repeat.
func (s Situation) claimantGrade() boundary.Grade {
	switch {
	case s.Claimant.Contact == Self, s.Stale:
		return s.Claimed
	case s.Ungraded, s.ClaimantWasEligible && s.Claimant.Grade == boundary.GradeBarred:
		return s.Claimant.Grade
	case s.Claimant.Contact == Heard, s.Claimant.Grade <= boundary.GradeReady:
		return s.Claimed
	}
	return max(s.Claimed, s.Claimant.Grade)
}

// asHolder returns the action for a node that holds the address and can forward.
func (s Situation) asHolder(holder Named) Action {
	hasRival := holder.Contact != Nobody && holder.Contact != Self
	switch {
	case s.isReplacedInStatus():
		return Drop
	case s.Isolated:
		return None
	case hasRival && (s.Alone || !s.beats(holder)):
		return Drop // A node that beats the rival claims again instead, because it would take the address back.
	case holder.Contact != Self, s.Claimed != s.Grade, s.Ungraded:
		return Claim
	case s.Grade == boundary.GradeBarred:
		return DropLater
	}
	return None
}

// isReplacedInStatus reports whether the status shows that another node has taken the address from this one. The claim
// of a silent node never arrives, and an expected successor of an earlier release may send none.
func (s Situation) isReplacedInStatus() bool {
	if s.Status.Node == s.Claimant.Node {
		return false // The claim has arrived, and decides.
	}
	isRunning := s.Status.Contact == Heard || s.Status.Contact == Lagging
	return s.Overwritten && (s.Status.Contact == Silent || (s.Yielding && isRunning))
}

// mayTake reports whether this node should take an address that it does not hold.
func (s Situation) mayTake(holder Named) bool {
	switch {
	case s.Grade == boundary.GradeBarred, s.Unable, s.Isolated:
		return false
	case s.Alone && (s.Stale || s.Status.Contact == Silent || holder.Contact == Silent):
		return false // This node may be the one that is cut off, and the holder would never hear its claim.
	case holder.Contact == Nobody:
		// Only a claim shows a stale node that the Egress still exists. Its copy of the status outlives a deletion.
		return !s.Stale || s.Claimant.Contact != Nobody
	}
	return s.beats(holder)
}

// beats reports whether this node is a better place for the address than its present holder.
func (s Situation) beats(holder Named) bool {
	bid := s.Bid()
	if holder.CannotDrop {
		return false
	}
	if bid != holder.Grade {
		return bid < holder.Grade
	}
	return holder.LosesTie && holder.Contact != Silent && bid < boundary.GradeUnsure
}
