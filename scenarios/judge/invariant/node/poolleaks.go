package node

import (
	"net/netip"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/scenarios/judge/invariant"
	"towtank/sim/kube"
)

var poolLeakRule = invariant.NewRule(6, "no-leaked-pool-address",
	"Each allocated address of an IPPool is in a container or in the status of an unfinished Pod, or is reserved for "+
		"a StatefulSet that exists.")

// checkPoolLeaks checks that no IPPool lists an address that nothing uses.
func (c *Checker) checkPoolLeaks() {
	for _, o := range c.world.Kube.List(kube.KindIPPool) {
		pool := o.(*v1beta1.IPPool)
		for _, entry := range pool.Status.IPAddresses {
			c.judge.Record(poolLeakRule, c.judgePoolEntry(pool.Name, entry))
		}
	}
}

// judgePoolEntry checks one entry in the status of the named IPPool. The agent on the owner's node must release the
// address of a container. The controller must release it if the Node or the StatefulSet is gone.
func (c *Checker) judgePoolEntry(pool string, entry v1beta1.IPAddressState) invariant.Verdict {
	leaked := func(node, why string) invariant.Verdict {
		return invariant.Decide(invariant.Failf(node, "IPPool %s has leaked %s: %s", pool, entry.IPAddress, why))
	}
	owner := entry.Owner.Pod
	set := entry.Owner.StatefulSet
	var controllerMustRelease string
	switch {
	case owner == nil && set != nil && invariant.Get(c.cluster, kube.KindStatefulSet, set.Namespace, set.Name) != nil:
		return invariant.Decide(nil)
	case owner == nil:
		controllerMustRelease = "it has neither a Pod nor a StatefulSet"
	case invariant.Get(c.cluster, kube.KindNode, "", owner.Node) == nil:
		controllerMustRelease = "its Node is gone"
	}
	if controllerMustRelease != "" {
		if controller := c.world.Controller(); controller.Unquiet() != "" || !controller.Idle() {
			return invariant.NotJudged(invariant.Unsettled)
		}
		return leaked("", controllerMustRelease)
	}
	n := c.world.Node(owner.Node)
	ip, err := netip.ParseAddr(entry.IPAddress)
	if n == nil || err != nil {
		return invariant.NotJudged(invariant.NoExpectation) // No agent has written the entry.
	}
	if n.HasContainerAt(ip) || statusAddresses(n)[ip.String()] {
		return invariant.Decide(nil)
	}
	if _, stable := n.AllocatedAddresses(); !stable || !c.cluster.Settled(n) || c.cluster.MayBackOff(n) {
		return invariant.NotJudged(invariant.Unsettled)
	}
	return leaked(n.Name(), "no container and no Pod has it")
}
