package connection

import (
	"net/netip"
	"slices"

	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/journey"
)

// This file judges connections while a fault lasts. After the deadline, a connection that uses a guaranteed address
// must pass through a working holder. It may not be lost because of a fault of the present or a former holder.

// balancersPerCheck is the maximum number of test connections to load-balancer IPs in one call of WhileFaultLasts.
const balancersPerCheck = 12

// Guarantee sets the addresses from pools whose connections must work although a fault lasts. The set applies until the
// next call.
func (c *Checker) Guarantee(ips map[netip.Addr]bool) { c.guaranteed = ips }

// WhileFaultLasts tests a sample of new connections from healthy clients: to external hosts, to Services, and from
// external hosts to the guaranteed load-balancer IPs.
func (c *Checker) WhileFaultLasts() {
	c.tryEgress()
	c.tryServices()
	c.tryBalancers()
}

func (c *Checker) tryBalancers() {
	targets := slices.DeleteFunc(c.trials.Targets(), func(t trials.Target) bool {
		return !c.guaranteed[t.At.Addr()] || t.At.Port() == trials.Unserved
	})
	externals := c.world.Externals()
	if len(targets) == 0 || len(externals) == 0 {
		return
	}
	c.trials.Peek(serviceRule, func(prober trials.Prober) {
		for range min(len(targets), balancersPerCheck) {
			c.balancerCount++
			client := externals[c.balancerCount/len(targets)%len(externals)]
			c.tryService(prober, c.world.ExternalSource(client), targets[c.balancerCount%len(targets)], nil)
		}
	})
	c.checkEndpointSets()
}

// mustAnswer reports whether the connection that p describes must be answered although the node that chooses the
// endpoint has a fault. d is the expected result. A rejection is never required, because it needs a working agent.
func (c *Checker) mustAnswer(p *plan, d *Dial) bool {
	return p.src.Ext != nil && !c.cluster.Healthy(p.decider) && d.Answer.Known &&
		slices.Equal(d.Answer.Verdicts, []reference.Verdict{reference.OK})
}

// mayExcuse reports whether a fault of the named machine may excuse the loss of a packet that was sent to it for the
// address dst.
func (a *Attempt) mayExcuse(machine string, dst netip.Addr) bool {
	n := a.cluster.World.Node(machine)
	if !a.guaranteed[dst] || n == nil || a.cluster.Healthy(n) {
		return true
	}
	// A client that is itself cut off reaches no holder.
	own := a.Flow.From.Node
	return own != nil && !a.cluster.Healthy(own)
}

// repliedToGuaranteedAddress reports whether the server has sent its reply to a node, and to a guaranteed address.
func (a *Attempt) repliedToGuaranteedAddress() bool {
	return slices.ContainsFunc(a.Journey.Hops, func(h journey.Hop) bool {
		return h.Reply && a.guaranteed[h.Dst] && a.cluster.World.Node(h.To) != nil
	})
}

// reachableHolders returns the nodes that have the address ip. If ip is guaranteed, it omits the nodes that the client
// src cannot reach.
func (c *Checker) reachableHolders(src *sim.Source, ip netip.Addr) []string {
	return slices.DeleteFunc(c.world.Holders(ip), func(name string) bool {
		return c.guaranteed[ip] && src.Ext != nil && !c.world.Reachable(src.Name, name)
	})
}
