package connection

import (
	"slices"

	"towtank/internal/scenarios/invariant"
)

var holderWithoutClaim = invariant.NewExemption(invariant.Exemption{
	Name: "holder-without-claim", Kind: invariant.Gap,
	Scenario: "egress/client-goes-by-the-status", Mutant: 2505,
	NotGenerated: "The claim is missing only for moments, which few seeds meet.",
	Accepts: "A Pod has used the address of its own Egress, on a node that holds it. The gossip has not settled, " +
		"and the Pod's node has no claim for the address, so the reference model expects no holder.",
})

// leftByUnclaimedHolder reports whether the connection's source address is unexpected only because gossip is late. The
// connection has left from the holder of its Pod's Egress IP, but the client's node has not yet received the holder's
// announcement (its claim). The result is false once gossip has converged.
func (a *Attempt) leftByUnclaimedHolder() bool {
	source := a.Result.Source
	if a.cluster.World.GossipSettled() || !slices.Contains(a.cluster.World.Holders(source), a.Result.Via) {
		return false
	}
	view := a.cluster.View(a.Flow.From.Node)
	view.Claimed = append(slices.Clone(view.Claimed), source)
	return slices.Contains(view.LeavesFor(a.Flow.From.Pod, a.Result.To).IPs, source)
}
