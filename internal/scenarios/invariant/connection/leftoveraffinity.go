package connection

import (
	"slices"

	"towtank/datapath/openflow"
	"towtank/internal/scenarios/invariant"
	"towtank/sim"
)

var leftoverAffinity = invariant.NewExemption(invariant.Exemption{
	Name: "leftover-affinity", Kind: invariant.Limit, Doc: "reference/agent.md#readiness",
	Scenario: "restart/affinity-ends-while-the-agent-is-down", Mutant: 2019,
	NotGenerated: "Seeds rarely remove session affinity while an agent is down.",
	Accepts: "A restarted agent has yet to remove the flows for a session affinity that has ended, and a former " +
		"endpoint has answered.",
})

// metLeftoverAffinity reports whether the connection has succeeded on a busy node that still has flows for session
// affinity at the dialled address, although its Service has none.
func (a *Attempt) metLeftoverAffinity() bool {
	n := a.Flow.From.Node
	if n == nil || n.Idle() || a.dial == nil || a.dial.Answer.Sticky || a.Result.Verdict != sim.OK {
		return false
	}
	destination := openflow.IPDst
	if a.Flow.To.Is6() {
		destination = openflow.IPv6Dst
	}
	return slices.ContainsFunc(n.Switch().Flows(), func(f *openflow.Flow) bool {
		return f.Learns() && f.Match().Get(destination).Value == openflow.AddrValue(a.Flow.To)
	})
}
