package connection

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/judge/invariant/trials"
	"towtank/scenarios/judge/reference"
	"towtank/sim"
	"towtank/sim/journey"
)

// AgentRulePriority is the priority of the `ip rule` for Towtank's route table (docs/reference/nodes.md). Only a rule
// with this or a lower number can route a connection to a Service past the node's switch. The routes of later rules,
// such as those in the main table, must have no effect.
const AgentRulePriority = 116

// followRoute corrects the plan p and the expected result d if a policy rule of other software has sent the request o
// past the switch of a node. If the route leads to another node, that node must serve the client as it serves an
// external host. If it leads elsewhere, followRoute returns a Reason for skipping the connection.
//
// The plan stays as it is for a request that has not followed such a route.
func (c *Checker) followRoute(p plan, d *Dial, o trials.Observation) (plan, *Dial, invariant.Reason) {
	ip := p.At.Addr()
	if p.src.Pod != "" {
		return p, d, "" // its request enters the switch before any route applies
	}
	if c.endedAtRoute(&o.Journey, ip) {
		return p, nil, invariant.TypedCommand
	}
	routedTo := ""
	for _, hop := range o.Journey.Hops {
		if c.tookRoute(hop, ip, c.routesPastSwitch(hop.From, ip)) {
			routedTo = hop.To
		}
	}
	entry := c.world.Node(routedTo)
	switch {
	case routedTo == "" || entry == p.decider:
		return p, d, ""
	case entry == nil || p.Inner || !c.cluster.Options.ProxyAll:
		return p, nil, invariant.TypedCommand // the model does not say what this machine does with the request
	case p.Node != "":
		return p, d, "" // only the node that has the address serves a node port
	}
	p.decider = entry
	p.client.Kind = reference.Outside
	if p.src.Node != nil {
		p.client.Addr = p.src.NS.SourceTo(ip)
	}
	return c.expectAtDecider(p)
}

// routesPastSwitch returns the routes to dst on the named machine that may take precedence over the agent's. It returns
// nil if the machine is not a node.
func (c *Checker) routesPastSwitch(machine string, dst netip.Addr) []host.Route {
	n := c.world.Node(machine)
	if n == nil {
		return nil
	}
	return n.Netns().ForeignRoutes(dst, AgentRulePriority)
}

// endedAtRoute reports whether a request for dst has ended, before any switch saw it, at a route that takes precedence
// over the agent's. Such a route is a blackhole, or has a gateway that does not answer.
func (c *Checker) endedAtRoute(j *journey.Journey, dst netip.Addr) bool {
	endsRequest := func(r host.Route) bool { return r.Dev == "" || nextHop(r, dst) == j.AwaitedNeighbour() }
	return len(j.Translations) == 0 && !j.EndedInSwitch() &&
		slices.ContainsFunc(c.routesPastSwitch(j.At(), dst), endsRequest)
}

// wasRoutedOn reports whether one of the given nodes has sent the request of a to another node, because a route of
// other software names that node as the gateway to the destination.
func (c *Checker) wasRoutedOn(a *Attempt, nodes []string) bool {
	return slices.ContainsFunc(a.Journey.Hops, func(hop journey.Hop) bool {
		if !slices.Contains(nodes, hop.From) || c.world.Node(hop.To) == nil {
			return false
		}
		return c.tookRoute(hop, a.Result.To, gatewayRoutes(c.world.Node(hop.From), a.Result.To))
	})
}

// gatewayRoutes returns the routes of other software on node n that lead to dst by way of a gateway.
func gatewayRoutes(n *sim.Node, dst netip.Addr) []host.Route {
	routes := n.Netns().ForeignRoutes(dst, math.MaxUint32)
	return slices.DeleteFunc(routes, func(r host.Route) bool { return !r.Via.IsValid() })
}

// tookRoute reports whether hop carried a request for dst, outside any tunnel, to the next hop of one of the routes.
func (c *Checker) tookRoute(hop journey.Hop, dst netip.Addr, routes []host.Route) bool {
	leadsThere := func(r host.Route) bool {
		return r.Dev != "" && slices.Contains(c.cluster.MachinesWith(nextHop(r, dst)), hop.To)
	}
	return !hop.Tunnel && !hop.Reply && hop.Dst == dst && slices.ContainsFunc(routes, leadsThere)
}

// nextHop returns the gateway of the route r, or dst if r has none.
func nextHop(r host.Route, dst netip.Addr) netip.Addr { return cmp.Or(r.Via, dst) }
