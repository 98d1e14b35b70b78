package addresses

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/addresses/ownership"
	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/agent/concern"
	"towtank/agent/reads"
)

const (
	// probeInterval is how often a holder probes its router. A result counts as fresh for as long.
	probeInterval = time.Second
	// probesPerInterval limits how many probes all standbys of a pool send together, so that the load on the router
	// does not grow with the cluster.
	probesPerInterval = 10
	// recheckDelay is the time from a standby's loss of its gateway until the claim shows if the holder has lost it
	// too.
	recheckDelay = 5 * time.Second
	// lossMemory is how long a gateway that this node has lost as a holder stays lost, if the node cannot probe it as a
	// standby. After that time the node may try the address again.
	lossMemory = time.Hour
)

// path is the part of an attachment that can fail. All addresses with the same path share its dependencies and probes.
type path struct {
	card string
	vlan uint16
	// router is the next hop of the addresses' traffic. It is 0.0.0.0 or :: if any default route of the node may be
	// used. isFromRoute is set if router comes from the default route of a second network card.
	router      netip.Addr
	isFromRoute bool
}

// pathKinds are the kinds of dependencies that each path has.
var pathKinds = []dependencyKind{linkDependency, cardDependency, routerDependency}

func pathOf(a attachment, v6 bool) path {
	p := path{card: a.card, vlan: a.vlan, router: netip.IPv4Unspecified()}
	if v6 {
		p.router = netip.IPv6Unspecified()
	}
	p.isFromRoute = a.routing == byCardRoutes && a.isSecondCard
	if p.isFromRoute || a.routing == byPoolGateway {
		p.router = a.router
	}
	return p
}

func comparePaths(a, b path) int {
	order := cmp.Or(cmp.Compare(a.card, b.card), cmp.Compare(a.vlan, b.vlan), a.router.Compare(b.router))
	switch {
	case order != 0, a.isFromRoute == b.isFromRoute:
		return order
	case a.isFromRoute:
		return 1
	}
	return -1
}

// pathUse records that this node holds the pool address ip, or could take it.
type pathUse struct {
	ip     netip.Addr
	path   path
	pool   string
	isHeld bool
	// source is the sender address for probes of the router, on a node that has no address of its own in the router's
	// subnet. It is either ip or 0.0.0.0; see routers.sourceOf.
	source netip.Addr
	// lacksCard and lacksRoute are set if the address's card has lost its own address, or its default route.
	lacksCard, lacksRoute bool
	// holder is the health of another node that holds the address. It is Failing if that node announces a fault, and
	// Failed if the node's claim shows the fault too.
	holder ownership.Stage
}

// routers watches the link, the card and the router of each path that this node may need, and passes their state to
// health.
type routers struct {
	*view
	env        *concern.Env
	usesByPath *reads.Table[path, []pathUse]
	watches    map[path]*routerWatch
	// reported notifies the rules that depend on the results of a path's probes.
	reported *reads.Watch[path]
}

// routerWatch is the running routerprobe.Watcher of one path.
type routerWatch struct {
	watchPlan
	stop func()
	// holder is the worst pathUse.holder of the path, and wasUp whether this node could send on it, at the last
	// update.
	holder ownership.Stage
	wasUp  bool
	// isPending is set until the first result has arrived, and reportedAt is the time of the last result.
	isPending  bool
	reportedAt time.Time
	// hasRouter is set once there has been a router to probe. A default route that then disappears is a fault.
	hasRouter bool
	// isSilent is set if the last result was routerprobe.Silent.
	isSilent bool
	// answersAnyone is set once the router has replied to an anonymous probe.
	answersAnyone bool
	// lossEnds runs for lossMemory while the router is lost, and the probes cannot show its return. recheck runs for
	// recheckDelay after an anonymous probe has found it lost.
	lossEnds, recheck boundary.Timer
}

// watchPlan has the parameters of a routerWatch. The watch restarts when one of them changes.
type watchPlan struct {
	hop      routerprobe.NextHop
	interval time.Duration
	// lacksRoute is set if any use of the path has it set. The router then counts as lost even if it replies.
	lacksRoute bool
}

func newRouters(env *concern.Env, v *view) *routers {
	s := env.State
	r := &routers{view: v, env: env, watches: map[path]*routerWatch{}, reported: reads.NewWatch[path](s.Graph)}
	byAddress := func(a, b pathUse) int { return a.ip.Compare(b.ip) }
	r.usesByPath = reads.Index(v.pathUses.Table, byAddress,
		func(_ netip.Addr, use pathUse, add func(path, pathUse)) { add(use.path, use) })
	reads.Each(v.users, netip.Addr.Compare, r.updateUse)
	reads.Each(r.usesByPath, comparePaths, r.updateWatch)
	return r
}

// updateUse maintains the row of the address ip in the table pathUses.
func (r *routers) updateUse(ip netip.Addr) {
	me := r.Cfg.NodeName
	g := r.groupOf(ip)
	isHeld := r.phaseOf(ip) == holding
	// A standby without the card ranks last anyway. Its missing router must not count against its other addresses.
	if g == nil || (!isHeld && (!r.isSelected(g.egress, me) || r.lacksCard(g, me))) {
		r.pathUses.Delete(ip)
		return
	}
	a := r.attachmentOf(ip)
	use := pathUse{ip: ip, path: pathOf(a, ip.Is6()), pool: poolOf(g.egress, ip), isHeld: isHeld}
	use.lacksCard = a.isCardLost
	if former := r.pathUses.Peek(ip).path; former.isFromRoute && former.card == a.card && a.routing == byNodeRoutes {
		use.path = former
		use.lacksRoute = true
	}
	if a.routing == byPoolGateway && !a.hasOwnAddress && ip.Is4() {
		use.source = r.sourceOf(use)
	}
	if holder := r.claimHolder.Get(ip); holder != me && r.isImpaired(holder) {
		use.holder = ownership.Failing
		if r.Claims.Get(ip).Grade >= boundary.GradeImpaired {
			use.holder = ownership.Failed
		}
	}
	r.pathUses.Set(ip, use)
}

// sourceOf returns the source of the probes on a node that has no address of its own in the gateway's subnet. A request
// from the pool address announces it, so only the holder may use that. While the gateway is lost, the holder goes on
// doing so even if it expects a successor, because it could not notice the gateway's return otherwise.
func (r *routers) sourceOf(use pathUse) netip.Addr {
	isLost := r.health.stages.Get(dependency{routerDependency, use.path}).IsLost()
	if use.isHeld && (r.isAnnouncing(use.ip) || isLost) {
		return use.ip
	}
	return netip.IPv4Unspecified()
}

// updateWatch reports the link and the card of the path p to health, and starts, adjusts or stops the router's watch.
func (r *routers) updateWatch(p path) {
	uses := r.usesByPath.Get(p)
	if len(uses) == 0 {
		r.forget(p)
		return
	}
	s := r.env.State
	card, exists := s.Links.Lookup(p.card)
	r.health.observe(dependency{linkDependency, p}, exists && !card.Up)
	lacksCard := slices.ContainsFunc(uses, func(use pathUse) bool { return use.lacksCard })
	r.health.observe(dependency{cardDependency, p}, lacksCard)
	plan, holder := r.planFor(uses)
	hasDevice := s.Links.Get(plan.hop.Link).Up
	// With the userspace datapath, the uplink passes through the switch.
	isUp := hasDevice && !r.gossip().Isolated && !r.health.stageOf(switchDependency).IsLost()
	if r.watches[p] == nil {
		if s.WatchRouter == nil || (p.vlan != 0 && !hasDevice) {
			return // The agent has yet to create the VLAN device.
		}
		r.watches[p] = &routerWatch{stop: func() {}}
	}
	w := r.watches[p]
	mustProbe := plan != w.watchPlan || r.isWorthProbing(p, holder, isUp)
	if w.lossEnds != nil && w.holder == ownership.Failed && holder == ownership.Failing {
		r.health.observe(dependency{routerDependency, p}, false) // The holder had the same fault, and has recovered.
	}
	w.watchPlan = plan
	w.holder = holder
	w.wasUp = isUp
	if mustProbe {
		r.restart(p)
	}
}

// planFor returns how this node probes the router that the given addresses share, and their worst pathUse.holder. A
// standby probes less often the more nodes its pool has.
func (r *routers) planFor(uses []pathUse) (plan watchPlan, holder ownership.Stage) {
	p := uses[0].path
	plan.hop = routerprobe.NextHop{Link: deviceOf(p.card, p.vlan), Router: p.router, Source: uses[0].source}
	poolSize := len(r.poolNodes.Get(uses[0].pool))
	for _, use := range uses {
		poolSize = min(poolSize, len(r.poolNodes.Get(use.pool)))
		if use.isHeld {
			poolSize = 0
		}
		if plan.hop.IsAnonymous() {
			plan.hop.Source = use.source
		}
		plan.lacksRoute = plan.lacksRoute || use.lacksRoute
		holder = max(holder, use.holder)
	}
	plan.interval = probeInterval * time.Duration(1+poolSize/probesPerInterval)
	return plan, holder
}

// isWorthProbing reports whether a standby should probe the router of the path p before its next turn, now that the
// path's holder is in the given stage, and this node can send on the path (isUp) or not:
//   - If the holder has just noticed a fault, a standby that probes seldom must find out whether it shares the fault.
//     The holder's claim follows so much later that a fault which lasts until then cannot be missed.
//   - A standby that has backed off from a silent gateway tries again when the holder or it itself has recovered.
func (r *routers) isWorthProbing(p path, holder ownership.Stage, isUp bool) bool {
	w := r.watches[p]
	if w.isSilent {
		hasRecovered := (w.holder == ownership.Failed && holder != ownership.Failed) || (isUp && !w.wasUp)
		return w.hop.IsAnonymous() && hasRecovered
	}
	return w.interval > probeInterval && w.holder == ownership.Working && holder != ownership.Working
}

func (r *routers) forget(p path) {
	if w := r.watches[p]; w != nil {
		w.stop()
		w.stopTimers()
		delete(r.watches, p)
	}
	for _, kind := range pathKinds {
		r.health.enter(dependency{kind, p}, ownership.Working)
	}
}

// restart replaces the watch for the path p, which makes it probe at once.
func (r *routers) restart(p path) {
	w := r.watches[p]
	w.stop()
	w.isPending = true
	w.stop = r.env.WatchRouter(w.hop, w.interval, func(result routerprobe.Result) {
		r.record(p, result)
		r.reported.Changed(p)
	})
}

// record passes the result of a probe on the path p to health. Some gateways never reply to anonymous probes, so
// silence shows a fault only if this gateway has replied to one before.
func (r *routers) record(p path, result routerprobe.Result) {
	w := r.watches[p]
	router := dependency{routerDependency, p}
	w.isPending = false
	w.reportedAt = r.env.Clock.Now()
	w.isSilent = result == routerprobe.Silent
	w.hasRouter = w.hasRouter || result != routerprobe.Absent
	w.answersAnyone = w.answersAnyone || (w.hop.IsAnonymous() && result == routerprobe.Replies)
	switch {
	case !w.isUnknown():
		w.stopTimers()
		if w.isSilent && w.hop.IsAnonymous() && !r.health.stages.Peek(router).IsLost() {
			w.recheck = r.env.Clock.AfterFunc(recheckDelay, boundary.Background, func() { r.recheck(p) })
		}
		r.health.observe(router, w.lacksRoute || (w.hasRouter && result != routerprobe.Replies))
	case w.lossEnds == nil && r.health.stages.Peek(router).IsLost():
		w.lossEnds = r.env.Clock.AfterFunc(lossMemory, boundary.Background, func() { r.health.observe(router, false) })
	}
}

// recheck probes the gateway of the path p once more before the long pause, unless the holder has lost it too. The
// gateway then has its address, so the probe is harmless.
func (r *routers) recheck(p path) {
	if r.watches[p].holder != ownership.Failed {
		r.restart(p)
	}
}

// isUnknown reports whether the probes do not show if this node could reach the router.
func (w *routerWatch) isUnknown() bool { return w.isSilent && w.hop.IsAnonymous() && !w.answersAnyone }

func (w *routerWatch) stopTimers() {
	for _, t := range []*boundary.Timer{&w.lossEnds, &w.recheck} {
		if *t != nil {
			(*t).Stop()
			*t = nil
		}
	}
}

// areKnown reports whether this node knows if it could reach the routers of the addresses ips.
func (r *routers) areKnown(ips []netip.Addr) bool {
	return !slices.ContainsFunc(ips, func(ip netip.Addr) bool {
		p := r.pathUses.Get(ip).path
		r.reported.Read(p)
		return r.watches[p] != nil && r.watches[p].isUnknown()
	})
}

// areFresh reports whether the state of the routers of the addresses ips is up to date. If it is not, areFresh starts
// a probe, and the calling rule runs again when the result arrives.
func (r *routers) areFresh(ips []netip.Addr) bool {
	areFresh := true
	for _, ip := range ips {
		p := r.pathUses.Get(ip).path
		w := r.watches[p]
		if w == nil || (w.isUnknown() && !w.isPending) {
			continue
		}
		if !w.isPending && w.hasRouter && r.env.Clock.Now().Sub(w.reportedAt) > probeInterval {
			r.restart(p)
		}
		if w.isPending {
			r.reported.Read(p)
			areFresh = false
		}
	}
	return areFresh
}
