package agent

import (
	"errors"
	"slices"
	"time"

	"towtank/agent/internal/state"
	"towtank/datapath"
	"towtank/datapath/conntrack"
)

// runEffects begins the last stage of a Change, when everything else of it is done. The next Change does not wait for it.
// If other effects are wanted meanwhile, the Store has the entries read again: some may have been made in between.
func (l *Loop) runEffects(ops []datapath.Op) {
	var switchOps, hostOps, notices []datapath.Op
	var zones []uint16 // to be read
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

// needsConntrackDump reports whether the entries must be read for an op.
func needsConntrackDump(op datapath.Op) bool { return op.Unread && !op.Delete() }

func objectOf(op datapath.Op) datapath.Object {
	if op.New != nil {
		return op.New
	}
	return op.Old
}

// flush has the switch or the kernel forget the connections that contradict what is wanted, with one call for all ops.
// If it is not known of an op which entries there are, all are read before.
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

// effectBackoff is the first back-off of an effect: packets go astray until it is done.
const effectBackoff = time.Second

// flushDone takes the answer to a flush. What became of one that failed is not known: the entries are read when it is
// tried again, after a back-off.
func (l *Loop) flushDone(ops []datapath.Op, err error) {
	outcome := datapath.Done
	if err != nil {
		outcome = datapath.Unknown
		l.env.Log.Error(err, "Conntrack was not flushed or not read: it is tried again", "objects", len(ops))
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

// effectName is what an effect is quarantined as: a unit goes on without it.
func effectName(op datapath.Op) string { return state.EffectName(op.Key()) }

// canRunEffect reports whether an effect can be sent off with the next Change. Which entries contradict it can be told
// when all that its concern is about was heard and rendered.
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
