package sim

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/sim/underlay"
)

// This file models an agent's probes of its routers. It sends no frames and runs no periodic timer. Instead, it reports
// a change of the network after the longest time that real probes would need to notice it.

// routerWatch is one running routerprobe.Watcher of an agent.
type routerWatch struct {
	proc     *proc
	hop      routerprobe.NextHop
	interval time.Duration
	report   func(routerprobe.Result)
	// reported is the last result that the agent has received. It is valid once hasReported is set.
	reported    routerprobe.Result
	hasReported bool
	// probe is the timer that delivers the next result. It is nil while reported matches the router's state.
	probe boundary.Timer
}

// watchRouter implements routerprobe.Watcher.
func (p *proc) watchRouter(hop routerprobe.NextHop, interval time.Duration, report func(routerprobe.Result)) func() {
	r := &routerWatch{proc: p, hop: hop, interval: interval, report: report}
	p.routerWatches = append(p.routerWatches, r)
	r.schedule(0, boundary.Work)
	return func() {
		if r.probe != nil {
			r.probe.Stop()
		}
		p.routerWatches = slices.DeleteFunc(p.routerWatches, func(other *routerWatch) bool { return other == r })
	}
}

func (r *routerWatch) state() routerprobe.Result { return r.proc.node.RouterState(r.hop) }

// schedule starts a probe after the given delay.
func (r *routerWatch) schedule(delay time.Duration, class boundary.TimerClass) {
	if r.state() == routerprobe.Silent {
		delay += routerprobe.Timeout
	}
	r.probe = clockSeam{r.proc}.AfterFunc(delay, class, func() {
		r.probe = nil
		if now := r.state(); now != r.reported || !r.hasReported {
			r.reported = now
			r.hasReported = true
			r.report(now)
		}
	})
}

// checkRouters lets the agents notice which routers they have lost or regained. Call it before time advances.
func (w *World) checkRouters() {
	for _, n := range w.nodeOrder {
		if n.agent == nil || n.agent.dead {
			continue
		}
		for _, r := range n.agent.routerWatches {
			if r.probe == nil && r.state() != r.reported {
				r.schedule(r.untilNextRequest(), boundary.Background)
			}
		}
	}
}

// untilNextRequest returns the longest time until the agent sends another request. A probe of a silent router goes on
// sending requests until its timeout, so a router's return is noticed sooner than its loss.
func (r *routerWatch) untilNextRequest() time.Duration {
	switch {
	case r.reported != routerprobe.Silent:
		return r.interval
	case r.hop.IsAnonymous():
		return r.interval * routerprobe.BackoffFactor
	}
	return r.interval - routerprobe.Timeout + routerprobe.RequestInterval
}

// knownRouterStates returns the results that give a new agent what the running one knows of the routers of hop. Only an
// agent that has seen a router reply knows that it has disappeared, or that the node is on probation for it.
func (p *proc) knownRouterStates(hop routerprobe.NextHop) []routerprobe.Result {
	if readiness := p.received.Readiness[p.node.name]; readiness == boundary.NoRouter || readiness == boundary.NoLink {
		return []routerprobe.Result{routerprobe.Replies, routerprobe.Silent}
	}
	return []routerprobe.Result{p.node.RouterState(hop)}
}

// RouterState returns the result that a probe of the routers of hop would have on the node now.
func (n *Node) RouterState(hop routerprobe.NextHop) routerprobe.Result {
	hops := []routerprobe.NextHop{hop}
	if hop.Router.IsUnspecified() {
		hops = n.defaultHops(hop)
	}
	switch {
	case len(hops) == 0:
		return routerprobe.Absent
	case slices.ContainsFunc(hops, func(h routerprobe.NextHop) bool { return n.Resolves(h.Link, 0, h.Router) }):
		return routerprobe.Replies
	}
	return routerprobe.Silent
}

// defaultHops returns the next hops of the default routes that apply to hop, whose Router is unspecified.
func (n *Node) defaultHops(hop routerprobe.NextHop) []routerprobe.NextHop {
	var all, onLink []routerprobe.NextHop
	for _, route := range n.ns.MainRoutes(netip.PrefixFrom(hop.Router, 0)) {
		if !route.Via.IsValid() {
			continue
		}
		next := routerprobe.NextHop{Link: route.Dev, Router: route.Via}
		all = append(all, next)
		if route.Dev == hop.Link {
			onLink = append(onLink, next)
		}
	}
	if len(onLink) > 0 {
		return onLink
	}
	return all
}

// Resolves reports whether a router would reply to an ARP request or a neighbour solicitation that the node sends on
// the named link. The argument tag is a VLAN ID for a link that is not a VLAN device itself, or 0.
func (n *Node) Resolves(link string, tag uint16, router netip.Addr) bool {
	card, vlan := n.ns.CardOf(link)
	vlan = max(vlan, tag)
	switch card {
	case "":
		return false
	case Uplink:
		return n.world.fabric.Resolves(n.name, vlan, router)
	case Spare:
		return n.world.fabric.Resolves(underlay.CardPort(n.name), vlan, router)
	}
	return true // No other network has faults.
}
