package history

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary/routerprobe"
	"towtank/datapath/host"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/kube"
)

// This file tracks which nodes have lost the API server, a link or a router. Such a node gives up its pool addresses.

const (
	// MaxProbation is the longest time for which an agent may wait before it takes an address from an unhealthy holder,
	// plus a margin. The wait begins when the agent starts, or when its own node recovers. minProbation is the shortest
	// permitted wait if both nodes have had the same fault.
	MaxProbation = 85 * time.Second
	minProbation = 55 * time.Second
	// maxProbePause is how long a node of a small pool may leave a silent gateway alone, if it has no address in that
	// gateway's subnet.
	maxProbePause = 2 * time.Minute
	// minOffline is how long a holder must keep its addresses without the API server.
	minOffline = 40 * time.Second
	// nodesPerProbe is the number of nodes in a pool for which the pause between a standby's probes of its router grows
	// by a second.
	nodesPerProbe = 10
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
	// wayOutages records when the node has lost each link or router, and apiOutages when it has lost the API server.
	wayOutages      map[Way]outages
	apiOutages      outages
	probationEndsAt time.Duration
	// life identifies the run of the node's agent; see sim.Node.Life. startedAt is the latest time at which that agent
	// may have started to run.
	life      int
	startedAt time.Duration
}

// outages records when a node has lost one dependency.
type outages struct {
	// lostAt is the start of the latest loss.
	lostAt time.Duration
	// regainedAt is the end of the latest loss that an agent must have noticed, or 0 if there was none.
	regainedAt time.Duration
}

// update records that the dependency was lost or regained at the time now. noticeTime is how long a loss must last for
// an agent to notice it.
func (o *outages) update(isLost bool, now, noticeTime time.Duration) {
	if isLost {
		o.lostAt = now
	} else if now-o.lostAt > noticeTime {
		o.regainedAt = now
	}
}

// noticeTime returns the longest time that a standby needs to notice the loss of its router.
func (c *Cluster) noticeTime() time.Duration {
	return time.Duration(1+len(c.World.Nodes())/nodesPerProbe)*time.Second + routerprobe.Timeout
}

// recordLacks records, for each node, whether it has lost or regained the API server, a link or a router since the last
// call.
func (c *Cluster) recordLacks() {
	now := c.World.Now()
	pools := invariant.List(c, kube.KindExternalIPPool)
	for _, n := range c.World.Nodes() {
		record := &c.faultsOf(n).lacks
		isOffline := n.Up() && !n.Online()
		var lost, probed []Way
		for _, o := range pools {
			pool := o.(*v1beta1.ExternalIPPool)
			for _, way := range c.waysOf(n, &pool.Spec) {
				if !n.Up() || !record.mayHaveLost(n, way) {
					continue
				}
				if !slices.Contains(lost, way) {
					lost = append(lost, way)
				}
				if c.probesFor(n, pool) {
					probed = append(probed, way)
				}
			}
		}
		if isOffline || record.isOffline || len(lost) > 0 || len(record.lostWays) > 0 {
			record.probationEndsAt = max(record.probationEndsAt, now+MaxProbation)
		}
		if slices.ContainsFunc(slices.Concat(lost, record.lostWays), func(way Way) bool { return isForeign(n, way) }) {
			record.probationEndsAt = now + maxProbePause + MaxProbation
		}
		if isOffline != record.isOffline {
			record.isOffline = isOffline
			record.apiOutages.update(isOffline, now, 0) // a watch fails at once
		}
		if record.life != n.Life() || !n.AgentRuns() {
			record.life = n.Life()
			record.startedAt = now
		}
		if !slices.Equal(lost, record.lostWays) {
			record.setLostWays(lost, now, c.noticeTime())
			c.faults.changedAt = now
		}
		record.restartUnprobedLosses(probed, now)
	}
}

// probesFor reports whether the agent of node n must probe the router of the given pool: the pool selects the node, and
// one of its addresses is in use.
func (c *Cluster) probesFor(n *sim.Node, pool *v1beta1.ExternalIPPool) bool {
	node, err := c.World.Kube.Get(kube.KindNode, "", n.Name())
	if err != nil || pool.Status.Usage.Used == 0 {
		return false
	}
	selector, err := metav1.LabelSelectorAsSelector(&pool.Spec.NodeSelector)
	return err == nil && selector.Matches(labels.Set(node.(*corev1.Node).Labels))
}

// restartUnprobedLosses lets the loss of each way that is not among probed begin now, because the agent cannot have
// noticed it yet.
func (l *lacks) restartUnprobedLosses(probed []Way, now time.Duration) {
	for _, way := range l.lostWays {
		if !slices.Contains(probed, way) {
			record := l.wayOutages[way]
			record.lostAt = now
			l.wayOutages[way] = record
		}
	}
}

func (l *lacks) setLostWays(lost []Way, now, noticeTime time.Duration) {
	if l.wayOutages == nil {
		l.wayOutages = map[Way]outages{}
	}
	for _, way := range slices.Concat(l.lostWays, lost) {
		if isLost := slices.Contains(lost, way); isLost != slices.Contains(l.lostWays, way) {
			record := l.wayOutages[way]
			record.update(isLost, now, noticeTime)
			l.wayOutages[way] = record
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
	isRouted := slices.ContainsFunc(n.Netns().MainRoutes(netip.PrefixFrom(way.Router, 0)), usesCard)
	wasRouted := slices.Contains(l.routedWays, way)
	if isRouted && !wasRouted {
		l.routedWays = append(l.routedWays, way)
	}
	return HasLost(n, way) || (wasRouted && !isRouted)
}

// isForeign reports whether the router of way is an IPv4 gateway in whose subnet node n has no address of its own.
func isForeign(n *sim.Node, way Way) bool {
	return way.Router.Is4() && !way.Router.IsUnspecified() && (way.VLAN != 0 || len(CardsFor(n, way.Router)) == 0)
}

// MayBeOnProbation reports whether node n may still be waiting after a loss of the API server, a link or a router.
func (c *Cluster) MayBeOnProbation(n *sim.Node) bool {
	return c.World.Now() < c.faultsOf(n).lacks.probationEndsAt
}

func defaultRouterState(n *sim.Node, way Way) routerprobe.Result {
	return n.RouterState(routerprobe.NextHop{Link: way.Card, Router: way.Router})
}

// HasLost reports whether the card of the given way has no link on node n, or its router does not reply.
func HasLost(n *sim.Node, way Way) bool {
	if card, _ := n.Netns().CardOf(way.Card); card == "" {
		return true
	}
	if way.Router.IsUnspecified() {
		return defaultRouterState(n, way) == routerprobe.Silent
	}
	return !n.Resolves(way.Card, way.VLAN, way.Router)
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

// MayBeUnaware reports whether some node lacks the gateway of the address ip from the named pool, and has no address in
// that gateway's subnet. Unless the gateway has replied to it before, that node learns of the fault only by taking ip.
func (c *Cluster) MayBeUnaware(ip netip.Addr, poolName string) bool {
	pool, err := c.World.Kube.Get(kube.KindExternalIPPool, "", poolName)
	return err == nil && slices.ContainsFunc(c.World.Nodes(), func(n *sim.Node) bool {
		way := c.WayOf(n, ip, &pool.(*v1beta1.ExternalIPPool).Spec)
		return isForeign(n, way) && slices.Contains(c.faultsOf(n).lacks.lostWays, way)
	})
}

// MayGiveWay reports whether node n may lose its addresses because it has lost the API server, a link or a router. That
// requires another node that does not have the same fault, and need not be on probation for it.
func (c *Cluster) MayGiveWay(n *sim.Node) bool {
	now := c.World.Now()
	own := &c.faultsOf(n).lacks
	isLongOffline := own.isOffline && now-own.apiOutages.lostAt >= minOffline
	if !isLongOffline && len(own.lostWays) == 0 {
		return false
	}
	return slices.ContainsFunc(c.World.Nodes(), func(o *sim.Node) bool {
		other := &c.faultsOf(o).lacks
		hasAPI := isLongOffline && !other.isOffline && !c.isOnProbation(other, other.apiOutages, own.apiOutages)
		hasWay := slices.ContainsFunc(own.lostWays, func(way Way) bool {
			ofStandby, ofHolder := other.wayOutages[way], own.wayOutages[way]
			// A holder announces a lost way during its own probation too, so a new agent of the standby hears of it.
			wasShared := c.isRecent(ofStandby) && c.isRecent(ofHolder)
			return !slices.Contains(other.lostWays, way) && !wasShared && !c.isOnProbation(other, ofStandby, ofHolder)
		})
		return o.Up() && (hasAPI || hasWay)
	})
}

// isOnProbation reports whether the agent of a standby must still wait before it replaces a holder that has lost a
// dependency. ofStandby and ofHolder are the two nodes' losses of that dependency.
//
// The standby must have regained the dependency within minProbation. An agent that has started too late to notice the
// loss knows of it only if the holder announced the same fault at that time.
func (c *Cluster) isOnProbation(standby *lacks, ofStandby, ofHolder outages) bool {
	if !c.isRecent(ofStandby) {
		return false
	}
	hasNoticed := standby.startedAt+c.noticeTime() < ofStandby.regainedAt
	return hasNoticed || ofHolder.lostAt+c.noticeTime() < standby.startedAt
}

// isRecent reports whether a noticeable loss has ended within minProbation.
func (c *Cluster) isRecent(o outages) bool {
	return o.regainedAt != 0 && c.World.Now()-o.regainedAt < minProbation
}
