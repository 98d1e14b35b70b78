package addresses

import (
	"maps"
	"net/netip"
	"slices"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/history"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/kube"
)

var capacityRule = invariant.NewRule(3, "capacity",
	"A node takes no more addresses from pools than its limit, and no address waits while an eligible node has room.")

// CheckCapacity checks the setting maxEgressIPsPerNode and the annotation max-egress-ips after the cluster has settled.
// It counts the addresses that each node has, so it applies whatever the order in which they were placed.
func CheckCapacity(c *history.Cluster, j *invariant.Judge, lag Lag) {
	nodes := c.World.Nodes()
	isBusy := func(n *sim.Node) bool { return !c.Settled(n) }
	switch {
	case len(nodes) == 0 || len(invariant.List(c, kube.KindExternalIPPool)) == 0:
		j.Record(capacityRule, invariant.PassBecause("no-pool"))
	case !invariant.Quiet(c) || slices.ContainsFunc(nodes, isBusy) || lag.Dropping:
		j.Record(capacityRule, invariant.NotJudged(invariant.Unsettled))
	default:
		checkRoom(c, j, lag)
	}
}

// checkRoom checks that no node exceeds its limit of addresses, and that no address lacks a holder while an eligible
// node has room. All nodes must be settled.
func checkRoom(c *history.Cluster, j *invariant.Judge, lag Lag) {
	nodes := c.World.Nodes()
	view := c.View(nodes[0])
	places := view.Schedule()
	held := map[string][]netip.Addr{}
	var waiting []netip.Addr
	for _, ip := range slices.SortedFunc(maps.Keys(places), netip.Addr.Compare) {
		holders := c.Holders(ip)
		for _, name := range holders {
			held[name] = append(held[name], ip)
		}
		if len(holders) == 0 && places[ip].Fate == reference.Open { // The rule placement judges the other fates.
			waiting = append(waiting, ip)
		}
	}
	for _, n := range nodes {
		j.Record(capacityRule, invariant.Decide(overCapacity(n, held[n.Name()], view.Capacity(n.Name()))))
	}
	for _, ip := range waiting {
		var failure *invariant.Failure
		for _, name := range places[ip].Nodes {
			if len(held[name])+roomNeeded(view, ip) <= view.Capacity(name) && !lag.isBackingOff(name) {
				failure = invariant.Failf(name, "%s is on no node, though this node uses only %d of its capacity of %d",
					ip, len(held[name]), view.Capacity(name))
			}
		}
		j.Record(capacityRule, invariant.Decide(failure))
	}
}

// overCapacity returns a failure if the agent of node n has configured more than capacity of the addresses in held.
// Addresses that other software has added do not count.
func overCapacity(n *sim.Node, held []netip.Addr, capacity int) *invariant.Failure {
	if len(held) <= capacity {
		return nil
	}
	taken := slices.DeleteFunc(slices.Clone(held), func(ip netip.Addr) bool {
		return n.Netns().HasAddress(ip) && !history.AgentConfigured(n, ip)
	})
	if len(taken) <= capacity {
		return nil
	}
	return invariant.Failf(n.Name(), "the node holds %v, which exceeds its capacity of %d", taken, capacity)
}

// roomNeeded returns the largest number of addresses that a node may have to take in order to hold ip. All addresses of
// an Egress move together.
func roomNeeded(view *reference.View, ip netip.Addr) int {
	needed := 1
	for _, name := range slices.Sorted(maps.Keys(view.Egresses)) {
		if e := view.Egresses[name]; reference.Names(e, ip) {
			needed = max(needed, len(view.AddressesOf(e)))
		}
	}
	return needed
}
