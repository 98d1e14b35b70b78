package connection

import (
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
)

var displacedAddress = invariant.NewExemption(invariant.Exemption{
	Name: "displaced-address", Kind: invariant.Gap,
	Scenario: "judge/testdata/displaced-address", Mutant: 4508,
	NotGenerated: "A displaced address stays only for moments, which few seeds meet.",
	Accepts: "Without `strictEgress`, a node still has an address whose room an older one needs. The Pod has left " +
		"as it would if the younger address kept that room.",
})

// leftBeforeDisplacement reports whether the connection's source address is unexpected only because the nodes lack
// room for all addresses, and are still giving that room to the oldest. The reference model predicts only the result.
func (a *Attempt) leftBeforeDisplacement() bool {
	node := a.Flow.From.Node
	view := a.cluster.View(node)
	isDisplacing := false
	for ip, place := range view.Schedule() { //determinism:ignore any match gives the same result
		isDisplacing = isDisplacing || (place.Fate == reference.Unplaced && len(a.cluster.World.Holders(ip)) > 0)
	}
	if !isDisplacing || a.cluster.Options.StrictEgress {
		return false
	}
	view.Unready = true // The addresses may then have been placed in any order.
	leaving := view.LeavesFor(a.Flow.From.Pod, a.Result.To)
	source := a.Result.Source
	exits := history.UsedExitLinks(node, a.Result.To, &a.Journey)
	isMasqueraded := slices.Contains(history.MasqueradeSources(node, exits, a.Result.To), source)
	return slices.Contains(leaving.IPs, source) || (leaving.Plain && isMasqueraded)
}
