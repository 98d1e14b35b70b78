package agent

import (
	"errors"
	"slices"
	"time"

	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/conntrack"
	"towtank/datapath/ctscan"
)

// runEffects starts the one-time actions (effects) in ops. An effect is a conntrack flush on the switch or the host, or
// an announcement such as gratuitous ARP. The agent's next batch of writes does not wait for effects to finish.
//
// If a desired flush changes while it is running, the Store requests a new conntrack dump, because entries may have
// been created in between.
func (l *Loop) runEffects(ops []datapath.Op) {
	var switchOps, hostOps, notices []datapath.Op
	var zones []uint16 // the conntrack zones to dump
	for _, op := range ops {
		c, ok := objectOf(op).(datapath.Connections)
		if !ok {
			notices = append(notices, op)
			continue
		}
		if d, ok := op.New.(*conntrack.Destination); ok && d.BarsMore(op.Old) {
			op.Unread = true
		}
		z := c.Zone()
		if z == 0 {
			hostOps = append(hostOps, op)
			continue
		}
		switchOps = append(switchOps, op)
		if needsConntrackDump(op) && !slices.Contains(zones, z) {
			zones = append(zones, z)
		}
	}
	if len(notices) > 0 {
		l.env.Store.Answered(notices, datapath.AllResults(len(notices), datapath.Done, nil))
		l.notices.Put(notices)
	}
	slices.Sort(zones)
	l.flush(switchOps, l.seams.Switch.FlushConntrack, zones)
	l.flush(hostOps, l.seams.Host.FlushConntrack, []uint16{ctscan.HostZone})
}

// needsConntrackDump reports whether conntrack must be dumped to find the entries that op has to flush.
func needsConntrackDump(op datapath.Op) bool { return op.Unread && !op.Delete() }

// objectOf returns the new object of op, or the old one if op is a deletion.
func objectOf(op datapath.Op) datapath.Object {
	if op.New != nil {
		return op.New
	}
	return op.Old
}

// flush deletes the conntrack entries that the given ops declare stale. It calls the driver function flush at most
// once. If the stale entries of any op can be found only by reading conntrack, it first scans the given zones.
// The outcome is passed to flushDone.
func (l *Loop) flush(ops []datapath.Op, flush func([]datapath.Tuple, func(error)), zones []uint16) {
	if len(ops) == 0 {
		return
	}
	done := func(err error) {
		if l.turns.Stopped() {
			return
		}
		l.flushDone(ops, err)
	}
	tuples := datapath.Outdated(ops)
	flushTuples := func(dumpErr error) {
		if len(tuples) == 0 {
			done(dumpErr)
			return
		}
		l.env.Decide("flush")
		flush(tuples, func(err error) { done(errors.Join(dumpErr, err)) })
	}
	if !slices.ContainsFunc(ops, needsConntrackDump) {
		flushTuples(nil)
		return
	}
	seen := map[datapath.Tuple]bool{}
	request := ctscan.Request{Zones: zones, Scope: ctscan.Everything()}
	l.seams.ScanConntrack(request, func(b ctscan.Batch) {
		for _, t := range datapath.Contradicting(ops, b.Entries, l.env.Store.Wanted) {
			if !seen[t] {
				seen[t] = true
				tuples = append(tuples, t)
			}
		}
	}, flushTuples)
}

// effectBackoff is the initial delay before a failed conntrack flush is retried. It is short, because packets are
// misrouted until the flush succeeds.
const effectBackoff = time.Second

// flushDone records the result of the conntrack flush for the given ops. After an error, the state of the conntrack
// entries is unknown. The ops are then retried after a backoff, and the retry starts with a conntrack dump.
func (l *Loop) flushDone(ops []datapath.Op, err error) {
	outcome := datapath.Done
	if err != nil {
		outcome = datapath.Unknown
		l.env.Log.Error(err, "Failed to flush or read conntrack; will retry", "objects", len(ops))
	}
	l.env.Store.Answered(ops, datapath.AllResults(len(ops), outcome, err))
	for _, op := range ops {
		l.env.Refusals.Put(effectName(op), "the flush failed", err != nil)
		if err != nil {
			l.quarantine(effectName(op), err, effectBackoff)
		} else {
			l.endQuarantine(effectName(op))
		}
	}
	l.turns.Wake()
}

// effectName returns the key in Loop.quarantined under which the retry backoff of op is stored. The op is a one-time
// action such as a conntrack flush. The action has a key of its own, so that its failure does not delay the flows and
// routes of the Pod or Service that it belongs to.
func effectName(op datapath.Op) string { return state.EffectName(op.Key()) }

// canRunEffect reports whether op, a one-time action such as a conntrack flush, can be part of the next batch of
// writes. It returns false while the action waits for its retry backoff, or the switch is disconnected.
//
// A flush that needs a conntrack dump also waits until the feature that requested it, such as Services, has synced its
// inputs and recomputed all its flows. Only then is it known which entries are stale.
func (l *Loop) canRunEffect(op datapath.Op) bool {
	if q := l.quarantined[effectName(op)]; (q != nil && !q.released) || !l.connected {
		return false
	}
	if !op.Unread || len(op.Units) == 0 || op.Kind() != datapath.KindConntrack {
		return true
	}
	c := l.queueOf(op.Units[0]).concern
	behind := func(q *queue) bool { return q.concern == c && (!q.ready() || len(q.dirty) > 0) }
	return !slices.ContainsFunc(l.queues, behind)
}
