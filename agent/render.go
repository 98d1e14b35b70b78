package agent

import (
	"cmp"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/unit"
)

// queue holds the units of one kind, such as Service ports, that are dirty and so wait to be rendered.
type queue struct {
	*unit.Kind
	concern *concern.Concern
	dirty   []string
	started bool // the cold start's batches are done; each turn now renders all dirty units
}

// ready reports whether the inputs that the queue's kind of unit needs, such as API watches, have synced.
func (q *queue) ready() bool { return q.concern.Missing(q.Name) == "" }

// queueOf returns the queue for the kind of the named unit. It returns nil if the name does not belong to a unit, as
// with the name of a conntrack flush.
func (l *Loop) queueOf(name string) *queue { return l.queueByKind[unit.KindOf(name).Name] }

// markDirty queues the named unit for rendering, and wakes the loop. It ignores a name that is not a unit's.
func (l *Loop) markDirty(name string) {
	q := l.queueOf(name)
	if q == nil {
		return
	}
	if l.stats.DirtyTimes != nil {
		l.stats.DirtyTimes[name]++
	}
	if l.seams.Decision != nil {
		l.markedKinds[q.Name] = true
	}
	if !l.dirty[name] {
		l.dirty[name] = true
		q.dirty = append(q.dirty, name)
		if _, ok := l.dirtySince[name]; !ok {
			l.dirtySince[name] = l.seams.Clock.Now()
		}
	}
	l.turns.Wake()
}

// render recomputes the desired flows, routes and other objects of the dirty units, such as Service ports whose
// endpoints have changed. It skips each kind of unit whose inputs have not synced or whose rate limit is reached. The
// skipped units stay dirty.
//
// After the agent starts, most kinds of units are rendered in batches. The result is true if another batch is left for
// the next iteration of the loop.
func (l *Loop) render() (more bool) {
	guardsWait := l.guards.missingSource() != ""
	for _, q := range l.queues {
		if len(q.dirty) == 0 || !q.ready() || (q.Guard && guardsWait) {
			continue
		}
		if q.Paced && !l.pacing.allow(l, q.concern.Urgent(q.Name)) {
			continue
		}
		// Sorted, so that the order in which units were marked does not matter.
		due := q.dirty
		slices.Sort(due)
		batchSize := cmp.Or(l.env.Cfg.Thresholds.FirstPortion, coldStartBatchSize)
		q.dirty = nil
		if !q.started && !q.Whole && !q.Guard && len(due) > batchSize {
			q.dirty = due[batchSize:]
			due = due[:batchSize]
			l.pacing.urgent = l.pacing.urgent || q.Paced
			l.turns.Wake()
			more = true
		} else {
			q.started = true
		}
		for _, u := range due {
			l.renderUnit(q.concern, u)
		}
	}
	if guardsWait {
		l.guards.releaseUnaffected()
	} else {
		l.guards.markRendered()
	}
	return more
}

// coldStartBatchSize is how many units of one kind, such as Service ports, get their flows computed per iteration of
// the loop just after the agent has started. It does not apply to kinds with unit.Kind.Whole or unit.Kind.Guard. Open
// vSwitch can then install one batch while the agent computes the next. Later, all changed units go into one batch of
// writes, so that an object that passes from one unit to another is never missing.
const coldStartBatchSize = 200

// renderUnit calls the feature c to compute the desired flows, routes and other objects of the unit named u, such as a
// Service port. It passes those objects to the Store, and records the unit's Kubernetes Events.
func (l *Loop) renderUnit(c *concern.Concern, u string) {
	delete(l.dirty, u)
	l.firstSync.markRendered(u)
	l.guards.holdIfNew(u, l.env.Store)
	r := c.Render(u)
	l.stats.Renders++
	if r.Err != nil {
		l.env.Log.Error(r.Err, "Failed to render part of a unit", "unit", u)
	}
	l.recordEvents(u, r.Events)
	if l.env.Store.Set(u, r.Precedence, r.Objects) {
		// The unit's objects have changed, so retry it without waiting for its backoff.
		l.release(u)
	}
	l.traceRender(u, len(r.Objects))
}

// recordEvents replaces the Kubernetes Events of the named unit with the given events. Events are reference-counted
// across units: an Event is written to the API only when the first unit renders it. The Event is written again if all
// units drop it and it later reappears.
func (l *Loop) recordEvents(unit string, events []boundary.Event) {
	before := l.eventsByUnit[unit]
	if len(events) == 0 && len(before) == 0 {
		return
	}
	for _, e := range events {
		l.eventRefCounts[e]++
		if l.eventRefCounts[e] == 1 {
			l.env.Log.Info(e.Message, "reason", e.Reason, "object", e.Ref)
			l.env.Cluster.Record(e.Ref, e.Type, e.Reason, e.Message)
		}
	}
	for _, e := range before {
		l.eventRefCounts[e]--
		if l.eventRefCounts[e] == 0 {
			delete(l.eventRefCounts, e)
		}
	}
	l.eventsByUnit[unit] = events
	if len(events) == 0 {
		delete(l.eventsByUnit, unit)
	}
}

// notifyRealised handles each unit, such as a Pod sandbox, whose objects the node has now all acknowledged (a realised
// unit). It ends the unit's retry backoff, and notifies the feature that owns the unit. It repeats until no such unit
// is left, because a feature's reaction may realise further units.
func (l *Loop) notifyRealised() {
	for {
		units := l.env.Store.TakeRealised()
		if len(units) == 0 {
			return
		}
		for _, u := range units {
			l.endQuarantine(u)
			l.observeUnitTime(u)
			if q := l.queueOf(u); q != nil {
				q.concern.Realised(u)
			}
		}
	}
}
