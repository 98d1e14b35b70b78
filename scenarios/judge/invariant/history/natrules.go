package history

import (
	"strings"

	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
)

// NATRulesRemoved is the exemption for packets that leave a node untranslated while Cluster.LostNATRules or
// Cluster.AwaitsNATRules is true.
var NATRulesRemoved = invariant.NewExemption(invariant.Exemption{
	Name: "nat-rules-removed", Kind: invariant.Fault,
	Scenario: "egress/udp-flow-after-a-nat-flush", Mutant: 3302,
	Accepts: "A packet has left with an untranslated source after a command removed the node's rules for source NAT, " +
		"and before the node has settled again. The same holds for the gateway's address while a node's agent " +
		"starts without those rules.",
})

// LostNATRules reports whether a command has removed the rules with which node n masquerades, and the node has not
// settled since they were restored.
func (c *Cluster) LostNATRules(n *sim.Node) bool {
	record := c.faultsOf(n)
	if record.lostNATRules && c.Settled(n) && hasNATRules(n) {
		record.lostNATRules = false
	}
	return record.lostNATRules
}

// AwaitsNATRules reports whether a call has found node n without a serving agent and without the rules with which it
// masquerades, and the agent has not finished its work since. After a boot, the agent writes its routes before those
// rules, and flushes the entries of that time afterwards.
func (c *Cluster) AwaitsNATRules(n *sim.Node) bool {
	record := c.faultsOf(n)
	record.awaitsNATRules = (record.awaitsNATRules && !hasStarted(n)) || (!n.Heard() && !hasNATRules(n))
	return record.awaitsNATRules
}

// hasStarted reports whether the agent of node n serves, and has nothing left to do.
func hasStarted(n *sim.Node) bool { return n.Heard() && n.Idle() }

// hasNATRules reports whether Towtank has a jump from POSTROUTING and a MASQUERADE rule in each IP family of node n.
func hasNATRules(n *sim.Node) bool {
	jumps := map[host.Family]bool{}
	masquerades := map[host.Family]bool{}
	for _, o := range n.Netns().Dump() {
		rule, ok := o.(host.IPTables)
		switch {
		case !ok || rule.Table != "nat":
		case rule.Chain == "POSTROUTING":
			jumps[rule.Family] = true
		case strings.HasSuffix(rule.Rule, "-j MASQUERADE"):
			masquerades[rule.Family] = true
		}
	}
	return min(len(jumps), len(masquerades)) >= len(n.PodCIDRs())
}
