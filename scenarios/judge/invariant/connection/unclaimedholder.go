package connection

import (
	"slices"

	"towtank/scenarios/judge/invariant"
)

var holderWithoutClaim = invariant.NewExemption(invariant.Exemption{
	Name: "holder-without-claim", Kind: invariant.Gap,
	Scenario: "egress/client-goes-by-the-status", Mutant: 2505,
	NotGenerated: "The claim is missing only for moments, which few seeds meet.",
	Accepts: "A Pod has used the address of its own Egress, on a node that holds it. The gossip has not settled, " +
		"or the holder's agent is down and the status names it. The Pod's node has no claim for the address, so the " +
		"reference model expects no holder.",
})

// leftByUnclaimedHolder reports whether the connection's source address is unexpected only because gossip is missing.
// The connection has left from the holder of its Pod's Egress IP, but the client's node has not received the holder's
// announcement (its claim). Once gossip has converged, that can be only if the holder's agent is down.
func (a *Attempt) leftByUnclaimedHolder() bool {
	w := a.cluster.World
	source, holder := a.Result.Source, a.Result.Via
	if !slices.Contains(w.Holders(source), holder) {
		return false
	}
	view := a.cluster.View(a.Flow.From.Node)
	view.Claimed = append(slices.Clone(view.Claimed), source)
	expected := view.LeavesFor(a.Flow.From.Pod, a.Result.To)
	if !slices.Contains(expected.IPs, source) {
		return false
	}
	egress, n := view.Egresses[expected.Egress], w.Node(holder)
	isKnownOnlyByStatus := egress != nil && egress.Status.EgressNode == holder && n != nil && !n.AgentRuns()
	return !w.GossipSettled() || isKnownOnlyByStatus
}
