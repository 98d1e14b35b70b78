// Package ownership decides whether this node should hold an address from an ExternalIPPool. Each node decides only
// about itself, and assumes nothing about what the others will do. The holder of an address announces itself by gossip
// in a claim. The claim includes the holder's grade, which says how suitable the node is for the address. A node with a
// better grade takes the address, and so may a node with the same grade (see Named.LosesTie). Start with Decide.
//
// Package egress gathers the Situation and carries out the Decision. The tests search all interleavings of three nodes
// that follow Decide.
package ownership

import "towtank/agent/boundary"

// Contact says how well this node is in touch with a node that is named as the holder of an address.
type Contact int

const (
	// Nobody means that the claim or status names no node as the holder of the address.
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

// Named describes a node that a gossip claim, or the status of an Egress or a Service, names as an address's holder.
type Named struct {
	Node    string
	Contact Contact
	// Grade is that node's grade according to the API objects that this node has.
	Grade boundary.Grade
	// LosesTie is set if the named node should give the address up to this node when both have the same grade.
	LosesTie bool
	// CannotDrop is set if the named node's agent seems to be down, while the address still works there. If another
	// node took the address, both would answer for it.
	CannotDrop bool
	// Path is Missing if the named node has no card for the address. Otherwise it is Failing if that node announces the
	// loss of a link or a router, which it does until the end of its probation.
	Path Stage
}

// Situation is everything that one node knows about one address of an Egress or a Service. An address that is no longer
// in use has no Situation: the node simply drops the address and releases its claim.
type Situation struct {
	// Holds is set if this node has taken the address and has not dropped it since.
	Holds bool
	// Grade says how suitable this node is as the holder of the address, before Switch, Path and API are considered.
	Grade boundary.Grade
	// Switch is the stage of this node's Open vSwitch. Without it, the node is worse than any node that forwards.
	Switch Stage
	// Path is the worst stage of the link, the card and the router that the address needs on this node.
	Path Stage
	// API is the stage of this node's watches. While they are lost, its API objects may be out of date.
	API Stage

	// Unable is set if this node cannot forward, or is leaving the gossip.
	Unable bool
	// Restarting is set while this node's agent or switch is restarting.
	Restarting bool
	// AwaitsClaims is set for a short time if this agent has started with a status, but found no claim. All agents have
	// then restarted, as they do after a restore of etcd, so the status may be old and the holder has yet to claim.
	AwaitsClaims bool
	// Isolated is set while this node has no network, and afterwards until it has received the current claims.
	Isolated bool
	// Alone is set if this node hears no other agent, although several may be running.
	Alone bool

	// Claimant is the node with the winning claim, and Claimed is the grade in that claim.
	Claimant Named
	Claimed  boundary.Grade
	// ClaimantWasEligible is set if this node has seen the claimant with a better grade than barred in the present
	// term.
	ClaimantWasEligible bool
	// Status is the holder according to the status in the API.
	Status Named
	// Overwritten is set if Status has just replaced this node as the holder in the status.
	Overwritten bool
}

// Action is what Decide tells this node to do with an Egress IP or load-balancer IP, such as to take it.
type Action int

const (
	// None leaves the address where it is. A node that was taking the address stops doing so.
	None Action = iota
	// Take configures the address, and then claims it. The node first waits a fixed time for each better candidate.
	Take
	// Claim publishes that this node holds the address, with Situation.HolderGrade.
	Claim
	// Drop removes the address from this node.
	Drop
	// DropLater is like Drop, but first gives another node time to take the address.
	DropLater
	// Vacate publishes that this node does not hold the address, although the claim names it.
	Vacate
	// Await keeps the address on this node, but publishes that neither in a claim nor in the status.
	Await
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

// HolderGrade returns the grade that this node publishes in its claim for the address.
func (s Situation) HolderGrade() boundary.Grade {
	switch {
	case s.Switch >= Failed:
		return boundary.GradeBarred
	case s.Path >= Failed:
		return max(s.Grade, boundary.GradeImpaired)
	case s.API >= Failed:
		return max(s.Grade, boundary.GradeUnsure)
	}
	return s.Grade
}

// isStale reports whether this node knows that its API objects may be out of date.
func (s Situation) isStale() bool { return s.API.IsLost() }

// Bid returns the grade with which this node competes for the address. It is never better than HolderGrade, and it
// drops as soon as a fault begins. So when a fault that all nodes share lowers the holder's grade, no bid is better.
func (s Situation) Bid() boundary.Grade {
	switch {
	case s.Switch.IsLost():
		return boundary.GradeBarred
	case s.Path != Working:
		return max(s.HolderGrade(), boundary.GradeImpaired)
	case s.isStale(), s.Restarting:
		return max(s.HolderGrade(), boundary.GradeUnsure)
	}
	return s.HolderGrade()
}

// holder returns the node that this node believes to hold the address, with the grade that a candidate has to beat. The
// result's Contact is Nobody if the address is free.
//
// The gossip claim normally decides. The status in the API is used where claims may be missing: no claims arrive from a
// Silent node, and all claims are lost when all agents restart.
func (s Situation) holder() Named {
	claimStands := s.Claimant.Contact != Nobody && s.Claimant.Contact != Gone && s.Claimed != boundary.GradeVacant
	switch {
	case claimStands:
		holder := s.Claimant
		holder.Grade = s.claimantGrade()
		return holder
	case s.Status.Node == s.Claimant.Node: // The claim is the later news about that node.
	case s.isStale() && s.Claimant.Contact != Nobody: // The status is older than the claim.
	case s.Status.Contact == Silent, s.Status.Contact == Lagging && s.Claimant.Contact == Nobody:
		holder := s.Status
		if s.isStale() {
			holder.Grade = boundary.GradeReady
		}
		return holder
	}
	return Named{}
}

// claimantGrade returns the grade that a candidate has to beat to take the address from s.Claimant. That is normally
// the grade in the claim, because a ready node is trusted to grade itself. Otherwise a candidate whose watches hang
// unnoticed would take the address again and again.
//
// Unless this node is stale, its own assessment of another node counts in two cases:
//   - This node has seen the claimant become barred. The claimant would say so later, or never if it has just died. A
//     node whose watches hang sees no change, so this case cannot repeat.
//   - The claimant is not Heard, and the assessment is worse than both the claim and GradeReady. This node's Bid
//     must also be no worse than GradeUnsure, or a stale claimant would take the address back again and again.
func (s Situation) claimantGrade() boundary.Grade {
	switch {
	case s.Claimant.Contact == Self, s.isStale():
		return s.Claimed
	case s.ClaimantWasEligible && s.Claimant.Grade == boundary.GradeBarred:
		return s.Claimant.Grade
	case s.Claimant.Contact == Heard, s.Claimant.Grade <= boundary.GradeReady, s.Bid() > boundary.GradeUnsure:
		return s.Claimed
	}
	return max(s.Claimed, s.Claimant.Grade)
}

// asHolder returns the action for this node if it holds the address and can forward. The argument holder is the result
// of s.holder, and may name a rival.
func (s Situation) asHolder(holder Named) Action {
	hasRival := holder.Contact != Nobody && holder.Contact != Self
	switch {
	case s.isReplacedInStatus():
		return Drop
	case s.Isolated:
		return None
	case hasRival && s.AwaitsClaims:
		return Await
	case hasRival && (s.Alone || !s.beats(holder)):
		return Drop // A node that beats the rival claims again instead, because it would take the address back.
	case holder.Contact != Self, s.Claimed != s.HolderGrade():
		return Claim
	case s.Grade == boundary.GradeBarred:
		return DropLater
	}
	return None
}

// isReplacedInStatus reports whether this node must drop the address because another node has replaced it in the API
// status, without a claim. The status is believed only if no claim may follow: the other node must be Silent.
func (s Situation) isReplacedInStatus() bool {
	if s.Status.Node == s.Claimant.Node {
		return false // The claim has arrived, and decides.
	}
	return s.Overwritten && s.Status.Contact == Silent
}

// mayTake reports whether this node, which does not hold the address, should take it. The argument holder is the result
// of s.holder.
func (s Situation) mayTake(holder Named) bool {
	switch {
	case s.Grade == boundary.GradeBarred, s.Unable, s.Isolated, s.AwaitsClaims:
		return false
	case s.Alone && (s.isStale() || s.Status.Contact == Silent || holder.Contact == Silent):
		return false // This node may be the one that is cut off, and the holder would never hear its claim.
	case holder.Contact == Nobody:
		// Only a claim shows a stale node that the Egress still exists. Its copy of the status outlives a deletion.
		return !s.isStale() || s.Claimant.Contact != Nobody
	}
	return s.beats(holder)
}

// beats reports whether the address should move from holder to this node. It should if this node's Bid is better than
// the holder's grade, or equals it and wins the tie. It never should if the holder cannot drop the address.
func (s Situation) beats(holder Named) bool {
	if holder.CannotDrop {
		return false
	}
	if s.sharesImpairment(holder) {
		return s.Grade < s.Claimant.Grade
	}
	bid := s.Bid()
	if s.Path == OnProbation && holder.Path == Missing && holder.Grade == boundary.GradeImpaired {
		return s.Grade < boundary.GradeRefused && bid == boundary.GradeImpaired // That holder will never recover.
	}
	// A drain does not wait for the probation, because it often follows an upgrade of the API server.
	if s.API == OnProbation && holder.Grade != boundary.GradeCordoned {
		bid = max(bid, boundary.GradeUnsure)
	}
	if bid != holder.Grade {
		return bid < holder.Grade
	}
	return holder.LosesTie && holder.Contact != Silent && bid < boundary.GradeUnsure
}

// sharesImpairment reports whether both this node and the claimant holder lack a link or a router. The two faults then
// cancel out, and the API objects decide. Otherwise no cordon would move an address in a network whose router never
// replies.
func (s Situation) sharesImpairment(holder Named) bool {
	isClaimant := holder.Node == s.Claimant.Node && holder.Grade == boundary.GradeImpaired
	isImpaired := s.Path != Working && s.Path != Missing
	return isImpaired && isClaimant && holder.Path == Failing && !s.isStale() && !s.Restarting
}
