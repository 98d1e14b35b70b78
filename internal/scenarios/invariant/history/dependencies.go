package history

import (
	"net/netip"
	"slices"
	"time"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/datapath/host"
	"towtank/internal/agent/routerprobe"
	"towtank/internal/lib/private"
	"towtank/internal/scenarios/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// This file tracks which nodes have lost the API server, a link or a router. With the setting releaseUnhealthy, such a
// node gives up its pool addresses. Without the setting, nothing is tracked.

const (
	// MaxProbation is the longest time for which an agent may wait before it takes an address from an unhealthy holder,
	// plus a margin. The wait begins when the agent starts, or when its own node recovers. minProbation is the shortest
	// permitted wait if both nodes have had the same fault.
	MaxProbation = 85 * time.Second
	minProbation = 55 * time.Second
	// minOffline is how long a holder must keep its addresses without the API server.
	minOffline = 40 * time.Second
)

// Way is the card, the VLAN and the router by which the traffic of a pool address leaves a node. An unspecified Router
// stands for the default routes of its IP family.
type Way struct {
	Card   string
	VLAN   uint16
	Router netip.Addr
}

// lacks records whether one node has lost the API server, and for which pools it has lost the link or the router.
type lacks struct {
	isOffline bool
	lostWays  []Way
	// routedWays has the ways for which the node has had a default route.
	routedWays []Way
	// regainedAt has the time at which each way last left lostWays.
	regainedAt map[Way]time.Duration
	// offlineChangedAt is the time of the last change of isOffline.
	offlineChangedAt time.Duration
	probationEndsAt  time.Duration
}

// recordLacks records, for each node, whether it has lost or regained the API server, a link or a router since the last
// call.
func (c *Cluster) recordLacks() {
	if !c.Options.ReleaseUnhealthy {
		return
	}
	now := c.World.Now()
	pools := invariant.List(c, kube.KindExternalIPPool)
	for _, n := range c.World.Nodes() {
		record := &c.faultsOf(n).lacks
		isOffline := n.Up() && !n.Online()
		var lost []Way
		for _, o := range pools {
			for _, way := range c.waysOf(n, &o.(*v1beta1.ExternalIPPool).Spec) {
				if n.Up() && record.mayHaveLost(n, way) && !slices.Contains(lost, way) {
					lost = append(lost, way)
				}
			}
		}
		if isOffline || record.isOffline || len(lost) > 0 || len(record.lostWays) > 0 {
			record.probationEndsAt = now + MaxProbation
		}
		if isOffline != record.isOffline {
			record.isOffline = isOffline
			record.offlineChangedAt = now
		}
		if !slices.Equal(lost, record.lostWays) {
			record.setLostWays(lost, now)
			c.faults.changedAt = now
		}
	}
}

func (l *lacks) setLostWays(lost []Way, now time.Duration) {
	if l.regainedAt == nil {
		l.regainedAt = map[Way]time.Duration{}
	}
	for _, way := range l.lostWays {
		if !slices.Contains(lost, way) {
			l.regainedAt[way] = now
		}
	}
	l.lostWays = lost
}

// mayHaveLost is like HasLost, but is also true if a default route has disappeared. Only an agent that has seen the
// route knows of that fault.
func (l *lacks) mayHaveLost(n *sim.Node, way Way) bool {
	if !way.Router.IsUnspecified() {
		return HasLost(n, way)
	}
	usesCard := func(r host.Route) bool { return r.Via.IsValid() && (way.Card == sim.Uplink || r.Dev == way.Card) }
	isRouted := slices.ContainsFunc(private.Of(n.Netns()).MainRoutes(netip.PrefixFrom(way.Router, 0)), usesCard)
	wasRouted := slices.Contains(l.routedWays, way)
	if isRouted && !wasRouted {
		l.routedWays = append(l.routedWays, way)
	}
	return HasLost(n, way) || (wasRouted && !isRouted)
}

func defaultRouterState(n *sim.Node, way Way) routerprobe.Result {
	return private.Of(n).RouterState(routerprobe.NextHop{Link: way.Card, Router: way.Router})
}

// HasLost reports whether the card of the given way has no link on node n, or its router does not reply.
func HasLost(n *sim.Node, way Way) bool {
	if card, _ := private.Of(n.Netns()).CardOf(way.Card); card == "" {
		return true
	}
	if way.Router.IsUnspecified() {
		return defaultRouterState(n, way) == routerprobe.Silent
	}
	return !private.Of(n).Resolves(way.Card, way.VLAN, way.Router)
}

// waysOf returns the ways that the addresses of a pool have on node n, judging by the first address of each range.
func (c *Cluster) waysOf(n *sim.Node, pool *v1beta1.ExternalIPPoolSpec) (ways []Way) {
	for _, r := range pool.IPRanges {
		ip, err := netip.ParseAddr(r.Start)
		if prefix, prefixErr := netip.ParsePrefix(r.CIDR); prefixErr == nil {
			ip = prefix.Addr()
		} else if err != nil {
			continue
		}
		ways = append(ways, c.WayOf(n, ip, pool))
	}
	return ways
}

// WayOf returns the way that the address ip from the given pool has on node n, or would have there.
func (c *Cluster) WayOf(n *sim.Node, ip netip.Addr, pool *v1beta1.ExternalIPPoolSpec) Way {
	way := Way{Card: sim.Uplink, Router: netip.IPv4Unspecified()}
	if ip.Is6() {
		way.Router = netip.IPv6Unspecified()
	}
	if info := pool.SubnetInfo; info != nil {
		if gateway, err := netip.ParseAddr(info.Gateway); err == nil && gateway.Is6() == ip.Is6() {
			way.Router = gateway
			way.VLAN = uint16(info.VLAN)
		}
	}
	if BelongsOnSecondCard(n, ip) {
		way.Card = CardsFor(n, ip)[0]
		way.VLAN = 0
	}
	return way
}

// LacksAnyWay reports whether node n has lost the link or the router of any pool.
func (c *Cluster) LacksAnyWay(n *sim.Node) bool { return len(c.faultsOf(n).lacks.lostWays) > 0 }

// MayGiveWay reports whether node n may lose its addresses because it has lost the API server, a link or a router. That
// requires another node that does not have the same fault, and has not had it within minProbation.
func (c *Cluster) MayGiveWay(n *sim.Node) bool {
	now := c.World.Now()
	own := &c.faultsOf(n).lacks
	isLongOffline := own.isOffline && now-own.offlineChangedAt >= minOffline
	if !isLongOffline && len(own.lostWays) == 0 {
		return false
	}
	isSettled := func(changedAt time.Duration) bool { return changedAt == 0 || now-changedAt >= minProbation }
	return slices.ContainsFunc(c.World.Nodes(), func(o *sim.Node) bool {
		other := &c.faultsOf(o).lacks
		hasAPI := isLongOffline && !other.isOffline && isSettled(other.offlineChangedAt)
		hasWay := slices.ContainsFunc(own.lostWays, func(way Way) bool {
			return !slices.Contains(other.lostWays, way) && isSettled(other.regainedAt[way])
		})
		return o.Up() && (hasAPI || hasWay)
	})
}
