package node

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/sim"
)

var leakRule = invariant.NewRule(6, "no-leaked-address",
	"Each allocated address of a Pod CIDR is in a container, or in the status of a Pod that has not finished.")

// CheckLeaks checks that no node and no IPPool has allocated an address that nothing uses. Call it after the cluster
// has settled.
func (c *Checker) CheckLeaks() {
	for _, n := range c.world.Nodes() {
		c.judge.Record(leakRule, c.judgeLeaks(n))
	}
	c.checkPoolLeaks()
}

func (c *Checker) judgeLeaks(n *sim.Node) invariant.Verdict {
	allocated, stable := n.AllocatedAddresses()
	if !stable || !c.cluster.Settled(n) || c.cluster.MayBackOff(n) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	shown := statusAddresses(n)
	var leaked []string
	for _, ip := range allocated {
		if !shown[ip.String()] && !n.HasContainerAt(ip) {
			leaked = append(leaked, ip.String())
		}
	}
	return invariant.Decide(invariant.ListFailure(n.Name(), "these addresses of Pods have leaked", leaked))
}

// statusAddresses returns the addresses in the statuses of the unfinished Pods that node n has received.
func statusAddresses(n *sim.Node) map[string]bool {
	shown := map[string]bool{}
	pods := n.Told().Pods
	for _, key := range slices.Sorted(maps.Keys(pods)) {
		status := &pods[key].Status
		if status.Phase == corev1.PodSucceeded || status.Phase == corev1.PodFailed {
			continue
		}
		for _, ip := range status.PodIPs {
			shown[ip.IP] = true
		}
	}
	return shown
}
