package agent

import (
	"errors"
	"math/bits"
	"net/netip"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// conntrackAudit is the state of the check that flushes the conntrack entries which the node's current flows and rules
// would not create. A UDP flow would otherwise keep such an entry for as long as it sends.
//
// A change to a Service or an Egress needs no audit, because its effects know which entries it makes stale. The audit
// follows the changes for which nothing knows that: a start, a repair, a late write, and a changed route.
type conntrackAudit struct {
	// scope has the addresses whose conntrack entries the next audit must check, because a change has affected them
	// since the last audit began. It may grow while limit delays the audit.
	scope        auditScope
	due, running bool
	// notBefore is the end of the pause after the last audit. waiting is set while a timer runs until then.
	notBefore time.Time
	waiting   bool
	limit     routeAuditLimit
}

// auditScope has the networks whose conntrack entries an audit must check. onHost contains inSwitch.
type auditScope struct{ onHost, inSwitch ctscan.Scope }

// isPending reports whether an audit is running, or will start without a further change.
func (a *conntrackAudit) isPending() bool { return a.due || a.running || a.limit.waiting }

// requestAll requests an audit of all entries.
func (a *conntrackAudit) requestAll() {
	a.scope = auditScope{ctscan.Everything(), ctscan.Everything()}
	a.due = true
}

// routeAuditLimit is a token bucket for the audits that routes to single Pods and those of other software cause. Every
// node adds a route for each new Pod with an IPPool address, and a routing daemon may change routes all the time. A
// busy node would otherwise never stop reading conntrack.
type routeAuditLimit struct {
	// credit is the content of the bucket at the time updated. It grows as time passes, and each audit costs
	// routeAuditInterval. If it is negative, the audit is delayed by that much.
	credit  time.Duration
	updated time.Time
	waiting bool // a timer will request the next audit
}

// After a burst of routeAuditBurst audits, such routes cause at most one audit in each routeAuditInterval.
const (
	routeAuditBurst    = 10
	routeAuditInterval = 5 * time.Second
)

// Reading conntrack takes seconds on a busy node. So the pause after an audit is conntrackPauseFactor times as long as
// the audit, up to maxConntrackPause.
const (
	conntrackPauseFactor = 20
	maxConntrackPause    = 20 * time.Second
)

// conntrackAuditName is the key in Loop.quarantined of the backoff after a failed audit.
var conntrackAuditName = state.EffectName(datapath.Key{Kind: datapath.KindConntrack, Name: "audit"})

// requestConntrackAudit requests an audit if op, a successful write, may have made conntrack entries stale that no
// effect flushes. All entries are affected if op changes the node's basic setup, or if its unit had failed before. If
// op changes the way to another node or to some Pods, only the entries with those addresses are.
func (l *Loop) requestConntrackAudit(op datapath.Op) {
	a := &l.conntrackAudit
	affectsAll := func(name string) bool { return unit.KindOf(name) == unit.Host.Kind || l.quarantined[name] != nil }
	isNode := func(name string) bool { return unit.KindOf(name) == unit.Node.Kind }
	isPodRoute := func(name string) bool {
		// A local Pod has a route of its own only if its address is outside the node's Pod CIDR.
		isToLocalPod := unit.KindOf(name) == unit.Sandbox.Kind && op.Kind() == datapath.KindRoute
		return isToLocalPod || unit.KindOf(name) == unit.PodIP.Kind
	}
	addDestination := func() bool {
		network, ok := destinationOf(objectOf(op))
		if ok {
			a.scope.onHost.Add(network)
			a.scope.inSwitch.Add(network)
		}
		return ok
	}
	switch {
	case a.due && a.scope.inSwitch.IsEverything():
	case isKubeProxyBypass(op.New): // a packet that kube-proxy's rules have dropped leaves no entry
	case op.Leftover || slices.ContainsFunc(op.Units, affectsAll):
		a.requestAll()
	case slices.ContainsFunc(op.Units, isNode):
		a.due = addDestination() || a.due
	case !op.Delete() && slices.ContainsFunc(op.Units, isPodRoute) && addDestination():
		l.requestRouteAudit()
	}
}

// auditMovedFlows requests an audit of the host's entries if the event ev may have changed the device by which flows
// leave the node, or the address that they get there. Call it before ev is applied to the tables.
func (l *Loop) auditMovedFlows(ev any) {
	a := &l.conntrackAudit
	if a.due && a.scope.onHost.IsEverything() {
		return
	}
	switch e := ev.(type) {
	case ctscan.RoutesEvent:
		if !e.Scope.IsEverything() && !l.hasSeveralExits() { // a routing daemon must not keep the agent scanning
			return
		}
		a.scope.onHost.AddAll(e.Scope)
	case datapath.AddressEvent:
		isCandidate := e.Present && e.Addr.IsGlobalUnicast() && e.Link != l.env.Cfg.ToHost.Name
		if !isCandidate || l.hasAddressOn(e.Link, e.Addr.Is6()) {
			return
		}
		a.scope.onHost = ctscan.Everything() // until now, flows on that device had the address of another one
	default:
		return
	}
	l.requestRouteAudit()
}

// hasSeveralExits reports whether at least two devices besides the gateway have a global address. Otherwise no route
// can change the address that a flow gets.
func (l *Loop) hasSeveralExits() bool {
	exits := map[string]bool{}
	for a, links := range l.env.Addresses.All() {
		for _, link := range links {
			if a.IsGlobalUnicast() && link != l.env.Cfg.ToHost.Name {
				exits[link] = true
			}
		}
	}
	return len(exits) > 1
}

// hasAddressOn reports whether the named device has a global address of the given IP family.
func (l *Loop) hasAddressOn(link string, v6 bool) bool {
	for a, links := range l.env.Addresses.All() {
		if a.Is6() == v6 && a.IsGlobalUnicast() && slices.Contains(links, link) {
			return true
		}
	}
	return false
}

// requestRouteAudit makes an audit due as soon as routeAuditLimit allows.
func (l *Loop) requestRouteAudit() {
	const maxCredit = routeAuditBurst * routeAuditInterval
	limit := &l.conntrackAudit.limit
	if limit.waiting || l.conntrackAudit.due {
		return
	}
	now := l.seams.Clock.Now()
	earned := min(max(now.Sub(limit.updated), 0), maxCredit-limit.credit)
	limit.credit += earned - routeAuditInterval
	limit.updated = now
	if limit.credit >= 0 {
		l.conntrackAudit.due = true
		return
	}
	limit.waiting = true
	l.seams.Clock.AfterFunc(-limit.credit, boundary.Work, func() {
		*limit = routeAuditLimit{updated: l.seams.Clock.Now()}
		l.conntrackAudit.due = !l.conntrackAudit.scope.onHost.IsEmpty() // another audit may have covered the routes
		l.turns.Wake()
	})
}

// auditConntrack starts an audit if one is due. It waits for the writes in flight, because a flow would recreate its
// stale entry until they are done.
func (l *Loop) auditConntrack() {
	a := &l.conntrackAudit
	if !a.due || a.running || a.waiting {
		return
	}
	backoff := l.quarantined[conntrackAuditName]
	writing := !l.firstSync.done || l.change != nil || l.dumping || l.mustReadBack()
	if writing || !l.connected || (backoff != nil && !backoff.released) {
		return
	}
	began := l.seams.Clock.Now()
	if pause := a.notBefore.Sub(began); pause > 0 {
		a.waiting = true
		l.seams.Clock.AfterFunc(min(pause, maxConntrackPause), boundary.Work, func() {
			a.waiting = false
			a.notBefore = time.Time{}
			l.turns.Wake()
		})
		return
	}
	scope := a.scope
	*a = conntrackAudit{running: true, limit: a.limit}
	l.flushStaleEntries(scope, l.mustScanSwitch(scope.inSwitch), func(err error) { l.endConntrackAudit(began, err) })
}

// flushStaleEntries flushes the stale entries in the given scope, and calls done. Unless withSwitch is set, it reads
// the zones of the switch only if an entry of the host shows that a flow in the scope goes to a Pod.
func (l *Loop) flushStaleEntries(scope auditScope, withSwitch bool, done func(error)) {
	l.findStaleEntries(scope, withSwitch, func(found *staleEntries, scanErr error) {
		finish := func(err error) { done(errors.Join(scanErr, err)) }
		switch {
		case found.hasFlowToPod && !withSwitch:
			l.flushStaleEntries(scope, true, finish)
		case len(found.inSwitch) == 0:
			l.flushAudited(l.seams.Host.FlushConntrack, found.onHost, finish)
		default:
			// Until they are flushed, the stale entries of the switch create entries on the host, so read those again.
			l.flushAudited(l.seams.Switch.FlushConntrack, found.inSwitch, func(flushErr error) {
				hostOnly := auditScope{onHost: scope.onHost}
				l.flushStaleEntries(hostOnly, false, func(err error) { finish(errors.Join(flushErr, err)) })
			})
		}
	})
}

// flushAudited passes the tuples, if there are any, to the driver function flush, and then calls done.
func (l *Loop) flushAudited(flush func([]datapath.Tuple, func(error)), tuples []datapath.Tuple, done func(error)) {
	if len(tuples) == 0 {
		done(nil)
		return
	}
	l.env.Decide("flush/audit")
	l.env.Log.V(2).Info("Flushing stale conntrack entries", "tuples", len(tuples))
	flush(tuples, done)
}

// endConntrackAudit records the result of the audit that started at the time began. After a failure, all entries are
// audited after a backoff.
func (l *Loop) endConntrackAudit(began time.Time, err error) {
	a := &l.conntrackAudit
	a.running = false
	if err != nil {
		a.requestAll()
		l.env.Log.Error(err, "Failed to audit conntrack; will retry")
		l.quarantine(conntrackAuditName, err, effectBackoff)
	} else {
		now := l.seams.Clock.Now()
		a.notBefore = now.Add(min(conntrackPauseFactor*now.Sub(began), maxConntrackPause))
		l.endQuarantine(conntrackAuditName)
	}
	l.turns.Wake()
}

// destinationOf returns the network for which the flow, route or ipset entry o decides the way. It returns false for
// any other object. Of the objects for another node, only these have an influence on
// pipeline.Node.HasStaleSource.
func destinationOf(o datapath.Object) (netip.Prefix, bool) {
	switch o := o.(type) {
	case host.Route:
		return o.Dst, true
	case host.IPSetEntry:
		if a, err := netip.ParseAddr(o.Element); err == nil {
			return netip.PrefixFrom(a, a.BitLen()), true
		}
		network, err := netip.ParsePrefix(o.Element)
		return network, err == nil
	case *of.Flow:
		length := func(m of.FieldMatch) int { return bits.OnesCount64(m.Mask.Hi) + bits.OnesCount64(m.Mask.Lo) }
		if m := o.Match().Get(of.IPDst); !m.Mask.IsZero() {
			return netip.PrefixFrom(m.Value.Addr4(), length(m)), true
		}
		if m := o.Match().Get(of.IPv6Dst); !m.Mask.IsZero() {
			return netip.PrefixFrom(m.Value.Addr6(), length(m)), true
		}
	}
	return netip.Prefix{}, false
}
