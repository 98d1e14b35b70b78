package membership

import (
	"time"

	"towtank/agent/boundary"
)

// State is what two agents exchange in addition to their memberlists, when one joins the other and periodically.
type State struct {
	// Claims has all known claims.
	Claims []boundary.Claim
	Silent []SilentNode
}

// SilentNode is a node whose agent does not respond, but which has not been declared dead.
type SilentNode struct {
	Name string
	// Metadata is empty if the node's readiness is unknown, or if IsUnattended is set.
	Metadata Metadata
	// IsUnattended is set if the node no longer counts as alive, because its agent has been down for too long.
	IsUnattended bool
	// GraceLeft is how much longer an unattended node keeps its addresses.
	GraceLeft time.Duration
}

// LocalState returns this agent's side of an exchange. The caller must not modify the claims.
func (g *Gossip) LocalState(now time.Time) State {
	g.now = now
	state := State{Claims: g.claims.All()}
	for _, name := range g.detector.Suspected() {
		node := SilentNode{Name: name}
		if p := g.peers[name]; p.hasReadiness && !p.isOlder {
			node.Metadata = MetadataOf(p.readiness)
		}
		state.Silent = append(state.Silent, node)
	}
	for _, name := range g.detector.Unattended() {
		node := SilentNode{Name: name, IsUnattended: true, GraceLeft: g.detector.GraceLeft(name)}
		state.Silent = append(state.Silent, node)
	}
	return state
}

// MergeState merges the result of another agent's LocalState. It adopts silent nodes only until the initial join has
// finished. After that, this agent detects such nodes itself, and only learns which ones have no grace left.
func (g *Gossip) MergeState(now time.Time, state State) {
	g.ReceiveClaims(now, state.Claims)
	if g.isStopped {
		return
	}
	for _, node := range state.Silent {
		if !g.hasJoined {
			g.adopt(node)
		}
		if node.IsUnattended && node.GraceLeft == 0 {
			g.detector.EndHearsay(node.Name)
		}
	}
	g.detector.Exchanged()
}

// PeerSuspects records that the other agent in a join suspects the named node. The local memberlist ignores a suspect
// that it does not know, and the other agent lists the node in State.Silent only after the suspicion has timed out.
// Without this report, a starting agent would treat the node as dead and take its addresses. Like MergeState,
// PeerSuspects accepts the report only until the initial join has finished.
func (g *Gossip) PeerSuspects(now time.Time, name string, metadata Metadata) {
	g.now = now
	if !g.isStopped && !g.hasJoined && metadata != Leaving {
		g.adopt(SilentNode{Name: name, Metadata: metadata})
	}
}

// adopt passes another agent's report about a silent node to the failure detector.
func (g *Gossip) adopt(node SilentNode) {
	if g.isNode(node.Name) && !g.IsMember(node.Name) {
		if node.Metadata != "" {
			g.updatePeer(node.Name, func(p *peer) { p.readMetadata(node.Metadata) })
		}
		g.detector.Adopt(node.Name, node.IsUnattended)
	}
	g.detector.AdoptGrace(node.Name, node.GraceLeft)
}
