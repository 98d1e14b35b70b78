package agent

import (
	"errors"
	"slices"
	"time"

	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/datapath/conntrack"
)

// runEffects starts the effects in ops: conntrack flushes on the switch and the host, and notices such as gratuitous
// ARP. Effects are the last stage of a Change, and the next Change does not wait for them. If the desired effect
// changes meanwhile, the Store requests a new conntrack dump, because entries may have been created in between.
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
	l.flush(switchOps, l.seams.Switch.FlushConntrack, func(done func([]datapath.ConntrackEntry, error)) {
		l.seams.Switch.DumpConntrack(zones, done)
	})
	l.flush(hostOps, l.seams.Host.FlushConntrack, l.seams.Host.DumpConntrack)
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

// flush deletes the conntrack entries that contradict the effects in ops, with one call of the flush function. If any
// op does not know which entries exist, it calls dump first. The result goes to flushDone.
func (l *Loop) flush(
	ops []datapath.Op, flush func([]datapath.Tuple, func(error)), dump func(func([]datapath.ConntrackEntry, error)),
) {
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
	dump(func(entries []datapath.ConntrackEntry, err error) {
		if err == nil {
			tuples = append(tuples, datapath.Contradicting(ops, entries, l.env.Store.Wanted)...)
		}
		flushTuples(err)
	})
}

// effectBackoff is the initial backoff of a failed effect. It is short, because packets are misrouted until the effect
// succeeds.
const effectBackoff = time.Second

// flushDone records the result of a conntrack flush. After an error, the state of the entries is unknown, so the
// effects are quarantined, and the retry starts with a dump.
func (l *Loop) flushDone(ops []datapath.Op, err error) {
	outcome := datapath.Done
	if err != nil {
		outcome = datapath.Unknown
		l.env.Log.Error(err, "Failed to flush or read conntrack; will retry", "objects", len(ops))
	}
	l.env.Store.Answered(ops, datapath.AllResults(len(ops), outcome, err))
	for _, op := range ops {
		l.state.Refusals.Put(effectName(op), "the flush failed", err != nil)
		if err != nil {
			l.quarantine(effectName(op), err, effectBackoff)
		} else {
			l.endQuarantine(effectName(op))
		}
	}
	l.turns.Wake()
}

// effectName returns the name under which the effect of op is quarantined. It differs from the unit's name, so that a
// failed effect does not block the unit.
func effectName(op datapath.Op) string { return state.EffectName(op.Key()) }

// canRunEffect reports whether the effect op can be part of the next Change. It cannot while it is quarantined or the
// switch is disconnected. A flush that needs a conntrack dump also waits until all units of its concern are synced and
// rendered, because only then is it known which entries are stale.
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
