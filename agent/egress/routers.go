package egress

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/reads"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/agent/tables"
	"towtank/internal/agent/routerprobe"
)

const (
	// probeInterval is how often a holder probes its router. A result counts as fresh for as long.
	probeInterval = time.Second
	// probesPerInterval limits how many probes all standbys of a pool send together, so that the load on the router
	// does not grow with the cluster.
	probesPerInterval = 10
)

// nextHop describes how the traffic of a pool address leaves this node.
type nextHop struct {
	// card is the network card. vlan is the ID of the agent's own VLAN device on that card, or 0.
	card string
	vlan uint16
	// router is unspecified if the node's default routes apply.
	router netip.Addr
}

// device returns the name of the link on which the router is a neighbour.
func (h nextHop) device() string {
	if h.vlan != 0 {
		return pipeline.VLANLink(h.vlan)
	}
	return h.card
}

// hopUse records that this node holds the pool address ip, or could take it.
type hopUse struct {
	ip     netip.Addr
	hop    nextHop
	pool   string
	isHeld bool
	// lacksRoute is set if the address is on a second card, and that card has lost its default route.
	lacksRoute bool
}

// routers watches the link and the router of each next hop that this node may need, and passes their state to health.
type routers struct {
	*view
	env       *tables.Env
	usesByHop *reads.Table[nextHop, []hopUse]
	watches   map[nextHop]*routerWatch
	// reported notifies the rules that wait for a fresh result for a next hop.
	reported *reads.Watch[nextHop]
}

// routerWatch is the running routerprobe.Watcher of one next hop.
type routerWatch struct {
	interval time.Duration
	stop     func()
	// isPending is set until the first result has arrived, and reportedAt is the time of the last result.
	isPending  bool
	reportedAt time.Time
	// hasRouter is set once there has been a router to probe. A default route that then disappears is a fault.
	hasRouter bool
	// lacksRoute is set if any use of the next hop has it set. The router then counts as lost even if it replies.
	lacksRoute bool
}

func newRouters(env *tables.Env, v *view) *routers {
	s := state.Of(env)
	r := &routers{
		view:     v,
		env:      env,
		watches:  map[nextHop]*routerWatch{},
		reported: reads.NewWatch[nextHop](s.Graph),
	}
	if !env.Cfg.ReleaseUnhealthy {
		return r
	}
	byAddress := func(a, b hopUse) int { return a.ip.Compare(b.ip) }
	r.usesByHop = reads.Index(v.hopUses.Table, byAddress,
		func(_ netip.Addr, use hopUse, add func(nextHop, hopUse)) { add(use.hop, use) })
	reads.Each(v.users, netip.Addr.Compare, r.updateUse)
	reads.Each(r.usesByHop, compareHops, r.updateWatch)
	return r
}

func compareHops(a, b nextHop) int {
	return cmp.Or(cmp.Compare(a.card, b.card), cmp.Compare(a.vlan, b.vlan), a.router.Compare(b.router))
}

// updateUse maintains the row of the address ip in the table hopUses.
func (r *routers) updateUse(ip netip.Addr) {
	g := r.groupOf(ip)
	isHeld := r.phaseOf(ip) == holding
	if g == nil || (!isHeld && !r.isSelected(g.egress, r.Cfg.NodeName)) {
		r.hopUses.Delete(ip)
		return
	}
	pool := poolOf(g.egress, ip)
	use := hopUse{ip: ip, hop: r.hopOf(ip, pool), pool: pool, isHeld: isHeld}
	former := r.hopUses.Peek(ip).hop
	wasOnSecondCard := former.card != "" && former.card != r.Cfg.Uplink
	switch {
	case wasOnSecondCard && use.hop != former && r.health.stages.Get(dependency{linkDependency, former}) != working:
		// A network manager removes a card's address and routes with its link. The card keeps its fault and probation.
		use.hop = former
	case wasOnSecondCard && use.hop.card == former.card && use.hop.router.IsUnspecified():
		use.hop = former
		use.lacksRoute = !former.router.IsUnspecified() && r.subnetInfo(ip) == nil
	case !isHeld && r.lacksCard(g, r.Cfg.NodeName):
		// A standby without the card ranks last anyway. Its missing router must not count against its other addresses.
		r.hopUses.Delete(ip)
		return
	}
	r.hopUses.Set(ip, use)
}

// hopOf returns the card and the router by which the traffic of the address ip from the named pool leaves this node.
func (r *routers) hopOf(ip netip.Addr, pool string) nextHop {
	hop := nextHop{card: cmp.Or(r.secondCardOf(ip), r.Cfg.Uplink), router: netip.IPv4Unspecified()}
	if ip.Is6() {
		hop.router = netip.IPv6Unspecified()
	}
	spec := r.Pools.Get(pool)
	if spec == nil || spec.SubnetInfo == nil {
		if router := r.defaultRouter(hop.card, ip.Is6()); router.IsValid() && hop.card != r.Cfg.Uplink {
			hop.router = router // The address's route table uses this router, whatever other routes the node has.
		}
		return hop
	}
	if gateway, err := boundary.ParseAddr(spec.SubnetInfo.Gateway); err == nil && gateway.Is6() == ip.Is6() {
		hop.router = gateway
	}
	if hop.card == r.Cfg.Uplink && !hop.router.IsUnspecified() {
		hop.vlan = uint16(spec.SubnetInfo.VLAN)
	}
	if r.isUnmanaged(ip) && r.linkOf(ip) != r.Cfg.Uplink {
		hop.card = r.linkOf(ip) // The administrator has chosen the device.
		hop.vlan = 0
	}
	return hop
}

// updateWatch starts, adjusts or stops the watch for the link and the router of hop.
func (r *routers) updateWatch(hop nextHop) {
	uses := r.usesByHop.Get(hop)
	if len(uses) == 0 {
		r.forget(hop)
		return
	}
	s := state.Of(r.env)
	card, exists := s.Links.Lookup(hop.card)
	r.health.observe(dependency{linkDependency, hop}, exists && !card.Up)
	if r.watches[hop] == nil {
		if s.WatchRouter == nil || (hop.vlan != 0 && !s.Links.Get(hop.device()).Up) {
			return // The agent has yet to create the VLAN device.
		}
		r.watches[hop] = &routerWatch{stop: func() {}}
	}
	w := r.watches[hop]
	interval := r.intervalFor(uses)
	lacksRoute := slices.ContainsFunc(uses, func(use hopUse) bool { return use.lacksRoute })
	if interval != w.interval || lacksRoute != w.lacksRoute {
		w.interval = interval
		w.lacksRoute = lacksRoute
		r.restart(hop)
	}
}

func (r *routers) forget(hop nextHop) {
	if w := r.watches[hop]; w != nil {
		w.stop()
		delete(r.watches, hop)
	}
	r.health.enter(dependency{linkDependency, hop}, working)
	r.health.enter(dependency{routerDependency, hop}, working)
}

// intervalFor returns how often this node probes the router that the given addresses share. A standby probes less often
// the more nodes its pool has.
func (r *routers) intervalFor(uses []hopUse) time.Duration {
	poolSize := len(r.poolNodes.Get(uses[0].pool))
	for _, use := range uses {
		if use.isHeld {
			return probeInterval
		}
		poolSize = min(poolSize, len(r.poolNodes.Get(use.pool)))
	}
	return probeInterval * time.Duration(1+poolSize/probesPerInterval)
}

// restart replaces the watch for hop, which makes it probe at once.
func (r *routers) restart(hop nextHop) {
	w := r.watches[hop]
	w.stop()
	w.isPending = true
	target := routerprobe.NextHop{Link: hop.device(), Router: hop.router}
	w.stop = state.Of(r.env).WatchRouter(target, w.interval, func(result routerprobe.Result) {
		w.isPending = false
		w.reportedAt = r.env.Clock.Now()
		w.hasRouter = w.hasRouter || result != routerprobe.Absent
		isLost := w.lacksRoute || (w.hasRouter && result != routerprobe.Replies)
		r.health.observe(dependency{routerDependency, hop}, isLost)
		r.reported.Changed(hop)
	})
}

// areFresh reports whether the state of the routers of the addresses ips is up to date. If it is not, areFresh starts
// a probe, and the calling rule runs again when the result arrives.
func (r *routers) areFresh(ips []netip.Addr) bool {
	areFresh := true
	for _, ip := range ips {
		hop := r.hopUses.Get(ip).hop
		w := r.watches[hop]
		if w == nil {
			continue
		}
		if !w.isPending && w.hasRouter && r.env.Clock.Now().Sub(w.reportedAt) > probeInterval {
			r.restart(hop)
		}
		if w.isPending {
			r.reported.Read(hop)
			areFresh = false
		}
	}
	return areFresh
}
