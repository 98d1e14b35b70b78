package agent

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/internal/state"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/internal/agent/unit"
)

// conntrackAudit is the state of the check that flushes the conntrack entries which the node's current flows and rules
// would not create. A UDP flow would otherwise keep such an entry for as long as it sends.
//
// A change to a Service or an Egress needs no audit, because its effects know which entries it makes stale. The audit
// follows the changes for which nothing knows that: a start, a repair, a late write, and a new route to Pods.
type conntrackAudit struct {
	due, running bool
	// notBefore is the end of the pause after the last audit. waiting is set while a timer runs until then.
	notBefore time.Time
	waiting   bool
	pools     poolAuditLimit
}

// isPending reports whether an audit is running, or will start without a further change.
func (a *conntrackAudit) isPending() bool { return a.due || a.running || a.pools.waiting }

// poolAuditLimit is a token bucket for the audits that IPPools cause. Every node adds a route for each new Pod with an
// IPPool address, so the nodes of a busy cluster would otherwise never stop reading conntrack.
type poolAuditLimit struct {
	// credit grows with the time since updated. Each audit costs poolAuditInterval.
	credit  time.Duration
	updated time.Time
	waiting bool // a timer will request the next audit
}

// After a burst of poolAuditBurst audits, IPPools cause at most one audit in each poolAuditInterval.
const (
	poolAuditBurst    = 10
	poolAuditInterval = 5 * time.Second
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
// effect flushes. That is so if op changes the node's basic setup or a route to Pods, or if its unit had failed before.
func (l *Loop) requestConntrackAudit(op datapath.Op) {
	needsAudit := func(name string) bool {
		kind := unit.KindOf(name)
		return kind == unit.Node.Kind || kind == unit.Host.Kind || l.quarantined[name] != nil
	}
	isPoolRoute := func(name string) bool { return unit.KindOf(name) == unit.PodIP.Kind }
	switch {
	case l.conntrackAudit.due:
	case isKubeProxyBypass(op.New): // a packet that kube-proxy's rules have dropped leaves no entry
	case op.Leftover || slices.ContainsFunc(op.Units, needsAudit):
		l.conntrackAudit.due = true
	case !op.Delete() && slices.ContainsFunc(op.Units, isPoolRoute):
		l.requestPoolAudit()
	}
}

// requestPoolAudit requests an audit for a new route to an IPPool address, as soon as the rate limit allows.
func (l *Loop) requestPoolAudit() {
	const maxCredit = poolAuditBurst * poolAuditInterval
	limit := &l.conntrackAudit.pools
	if limit.waiting {
		return
	}
	now := l.seams.Clock.Now()
	earned := min(max(now.Sub(limit.updated), 0), maxCredit-limit.credit)
	limit.credit += earned - poolAuditInterval
	limit.updated = now
	if limit.credit >= 0 {
		l.conntrackAudit.due = true
		return
	}
	limit.waiting = true
	l.seams.Clock.AfterFunc(-limit.credit, boundary.Work, func() {
		*limit = poolAuditLimit{updated: l.seams.Clock.Now()}
		l.conntrackAudit.due = true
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
			*a = conntrackAudit{due: true, pools: a.pools}
			l.turns.Wake()
		})
		return
	}
	*a = conntrackAudit{running: true, pools: a.pools}
	// The switch comes first, because its stale entries create entries on the host.
	zones := pipeline.Zones(l.env.Cfg.Families())
	l.seams.Switch.DumpConntrack(zones, l.flushStale(l.seams.Switch.FlushConntrack, func(switchErr error) {
		l.seams.Host.DumpConntrack(l.flushStale(l.seams.Host.FlushConntrack, func(hostErr error) {
			l.endConntrackAudit(began, errors.Join(switchErr, hostErr))
		}))
	}))
}

// flushStale returns the callback for a dump of conntrack. The callback passes the stale entries to the driver function
// flush, and then calls done.
func (l *Loop) flushStale(
	flush func([]datapath.Tuple, func(error)), done func(error),
) func([]datapath.ConntrackEntry, error) {
	return func(entries []datapath.ConntrackEntry, dumpErr error) {
		if l.turns.Stopped() {
			return
		}
		tuples := l.staleTuples(entries)
		if len(tuples) == 0 {
			done(dumpErr)
			return
		}
		l.env.Decide("flush/audit")
		l.env.Log.V(2).Info("Flushing stale conntrack entries", "tuples", len(tuples))
		flush(tuples, func(err error) { done(errors.Join(dumpErr, err)) })
	}
}

// staleTuples returns the tuples that select the stale entries: those with a source that the pipeline would not give
// them, and those that an installed effect forbids. TCP entries stay, because a connection cannot change its addresses.
func (l *Loop) staleTuples(entries []datapath.ConntrackEntry) (tuples []datapath.Tuple) {
	store := l.env.Store
	node := pipeline.Of(l.env.Tables)
	var effects []datapath.Op
	seenKeys := map[datapath.Key]bool{}
	seenTuples := map[datapath.Tuple]bool{}
	for _, e := range entries {
		if e.Proto == openflow.ProtoTCP {
			continue
		}
		t := datapath.Tuple{Zone: e.Zone, Proto: e.Proto, Frontend: e.OrigDst, Backend: e.ReplySrc,
			Source: e.OrigSrc.Addr(), As: e.ReplyDst.Addr()}
		if !seenTuples[t] && node.HasStaleSource(e, store.Wanted) {
			seenTuples[t] = true
			tuples = append(tuples, t)
		}
		for _, k := range []datapath.Key{datapath.DestinationKey(e.Zone, e), datapath.SourceKey(t.Source)} {
			if o := store.Known(k); o != nil && !seenKeys[k] && datapath.Equal(o, store.Wanted(k)) {
				seenKeys[k] = true
				effects = append(effects, datapath.Op{New: o, Unread: true})
			}
		}
	}
	// A stale entry of the main zone would recreate the stale entry of the SNAT zone, which has the next number.
	slices.SortStableFunc(tuples, func(a, b datapath.Tuple) int { return cmp.Compare(a.Zone, b.Zone) })
	return append(tuples, datapath.Contradicting(effects, entries, store.Wanted)...)
}

// endConntrackAudit records the result of the audit that started at the time began. A failed audit is repeated after a
// backoff.
func (l *Loop) endConntrackAudit(began time.Time, err error) {
	a := &l.conntrackAudit
	a.running = false
	if err != nil {
		a.due = true
		l.env.Log.Error(err, "Failed to audit conntrack; will retry")
		l.quarantine(conntrackAuditName, err, effectBackoff)
	} else {
		now := l.seams.Clock.Now()
		a.notBefore = now.Add(min(conntrackPauseFactor*now.Sub(began), maxConntrackPause))
		l.endQuarantine(conntrackAuditName)
	}
	l.turns.Wake()
}
