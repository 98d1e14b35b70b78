package connection

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
)

// This file checks which address a Pod uses if its Egress has several addresses from pools. No exemption applies. If a
// zone has lost its last gateway node, packets may be lost, but Pods must stop choosing that zone's address.

var failoverRule = invariant.NewRule(3, "zone-failover",
	"Of the addresses of its Egress from pools, a Pod uses one that has a holder, and prefers one in its own zone.")

// chosenEgressIP returns the Egress IP that the client's node has chosen for the connection. If the connection does not
// use an Egress, or has ended in its own switch, the result is another address or invalid.
func (a *Attempt) chosenEgressIP() netip.Addr {
	switch {
	case a.Result.Arrived:
		return a.Result.Source
	case len(a.Journey.Hops) > 0:
		return a.Journey.Hops[0].Dst
	}
	return a.Journey.AwaitedNeighbour()
}

// poolAddresses returns the addresses from pools among which the client's node chooses, with or without a holder.
func (a *Attempt) poolAddresses() []netip.Addr {
	name := a.leaving().Egress
	if name == "" {
		return nil
	}
	view := a.cluster.View(a.Flow.From.Node)
	egress := view.Egresses[name]
	return slices.DeleteFunc(view.AddressesOf(egress), func(ip netip.Addr) bool {
		return ip.Is6() != a.destination().Addr().Is6() || !reference.HasFromPool(egress, ip)
	})
}

// judgeDropWithoutHolder judges a connection that was dropped because its Egress IP has no holder (see awaitsHolder).
// The drop is right only if the Pod could not have used another address.
func (c *Checker) judgeDropWithoutHolder(a *Attempt) invariant.Verdict {
	isHeld := func(ip netip.Addr) bool { return len(c.world.Holders(ip)) > 0 }
	switch l := a.leaving(); {
	case l.Awaited:
		return invariant.PassBecause("egress-not-ready")
	case slices.ContainsFunc(a.poolAddresses(), isHeld):
		return c.judgeFailover(a)
	case slices.ContainsFunc(l.IPs, isHeld):
		// Each Pod always uses the same static address (docs/reference/egress.md).
		return invariant.PassBecause("own-address-has-no-holder")
	}
	return invariant.Decide(nil)
}

// judgeFailover checks that the Pod's connection a has used an Egress IP that has a holder, if its Egress has such an
// IP.
func (c *Checker) judgeFailover(a *Attempt) invariant.Verdict {
	ips := a.poolAddresses()
	switch l := a.leaving(); {
	case len(ips) < 2:
		return invariant.PassBecause("no-choice")
	case a.wasDenied():
		return invariant.PassBecause("denied-by-policy")
	case l.Undecided || l.Awaited || a.metCapturedHost():
		return invariant.NotJudged(invariant.NoExpectation)
	case !c.choiceHasSettled(a.Flow.From.Node):
		return invariant.NotJudged(invariant.Unsettled)
	}
	working := slices.DeleteFunc(slices.Clone(ips), func(ip netip.Addr) bool { return c.workingHolder(ip) == nil })
	isStuck := func(ip netip.Addr) bool { return !slices.Contains(working, ip) && len(c.world.Holders(ip)) > 0 }
	chosen := a.chosenEgressIP()
	switch {
	case slices.ContainsFunc(ips, isStuck): // A node with a fault, or a second node, has the address.
		return invariant.NotJudged(invariant.Unsettled)
	case len(working) == 0:
		return invariant.PassBecause("no-holder")
	case !slices.Contains(ips, chosen) && (a.Result.Arrived || len(working) == len(ips)):
		return invariant.NotJudged(invariant.NoExpectation) // The rule egress-source or egress-delivery applies.
	case !slices.Contains(ips, chosen) && a.lackedTunnel():
		return invariant.NotJudged(invariant.NoExpectation) // The switch drops the packet for any holder but its own.
	case !slices.Contains(working, chosen):
		problem := fmt.Sprintf("uses an address without a holder, though %s has one", working[0])
		return invariant.Decide(c.failoverFailure(a, problem))
	}
	return c.judgeZone(a, working)
}

// judgeZone checks that the connection a has used an address in its Pod's zone, if one of the working addresses is
// there.
func (c *Checker) judgeZone(a *Attempt, working []netip.Addr) invariant.Verdict {
	view := c.cluster.View(a.Flow.From.Node)
	zoneOf := func(n *sim.Node) string {
		if node := view.Nodes[n.Name()]; node != nil {
			return node.Labels[corev1.LabelTopologyZone]
		}
		return ""
	}
	inOwnZone := func(ip netip.Addr) bool { return zoneOf(c.workingHolder(ip)) == zoneOf(a.Flow.From.Node) }
	chosen := a.chosenEgressIP()
	var failure *invariant.Failure
	if i := slices.IndexFunc(working, inOwnZone); i >= 0 && !inOwnZone(chosen) {
		problem := fmt.Sprintf("uses %s in another zone, though %s is in its own", chosen, working[i])
		failure = c.failoverFailure(a, problem)
	}
	return invariant.Decide(failure)
}

func (c *Checker) failoverFailure(a *Attempt, problem string) *invariant.Failure {
	failure := c.egressFailure(a, a.destination().Addr(), problem)
	failure.Want = "" // The reference model allows each of the addresses.
	failure.Detail += "\n  path: " + a.Journey.String()
	return failure
}

// choiceHasSettled reports whether node n must know by now which addresses have a holder. The result is false while
// another node has a fault, because n may still expect that node to take an address. The exception is a node that has
// been powered off, or without its switch, for longer than the deadline.
func (c *Checker) choiceHasSettled(n *sim.Node) bool {
	h := c.cluster
	if !h.SettledAndConnected(n) || !h.MembersSettled() || c.world.Lossy() {
		return false
	}
	isOverdue := h.FaultsUnchangedFor() >= h.Deadline()
	return !slices.ContainsFunc(c.world.Nodes(), func(other *sim.Node) bool {
		if !other.Up() || !other.SwitchUp() {
			return !isOverdue
		}
		return !h.SettledAndConnected(other) || h.MayBackOff(other)
	})
}

// workingHolder returns the node that has the address ip, if it is the only one and has no fault. Otherwise it returns
// nil.
func (c *Checker) workingHolder(ip netip.Addr) *sim.Node {
	holders := c.world.Holders(ip)
	if len(holders) != 1 || !c.cluster.SettledAndConnected(c.world.Node(holders[0])) {
		return nil
	}
	return c.world.Node(holders[0])
}
