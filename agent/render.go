package agent

import (
	"cmp"
	"slices"

	"towtank/agent/boundary"
	"towtank/agent/internal/concern"
	"towtank/internal/plugin/unit"
)

// queue has the dirty units of a kind.
type queue struct {
	*unit.Kind
	concern *concern.Concern
	dirty   []string
	started bool // its first units are all rendered: from then on, all go in one Change
}

func (q *queue) ready() bool { return concern.Missing(q.concern, q.Name) == "" }

// queueOf returns the queue of a unit, nil for the name of an effect.
func (l *Loop) queueOf(name string) *queue { return l.queueByKind[unit.KindOf(name).Name] }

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

// render renders the dirty units of every kind whose sources are synced. The others wait, untouched:
// what arrives until then costs nothing. It returns whether it left some for the next turn.
func (l *Loop) render() (more bool) {
	guardsWait := l.guards.missingSource() != ""
	for _, q := range l.queues {
		if len(q.dirty) == 0 || !q.ready() || (q.Guard && guardsWait) ||
			(q.Paced && !l.pacing.allow(l, concern.Urgent(q.concern, q.Name))) {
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

// coldStartBatchSize is how many units of a kind a turn renders after the start: Open vSwitch takes what they want while the
// next are rendered. Later all go in one Change, so that what one unit gives up and another takes over is never
// missing.
const coldStartBatchSize = 200

func (l *Loop) renderUnit(c *concern.Concern, u string) {
	delete(l.dirty, u)
	l.firstSync.markRendered(u)
	l.guards.holdIfNew(u, l.env.Store)
	r := c.Render(u)
	l.stats.Renders++
	if r.Err != nil {
		l.env.Log.Error(r.Err, "A unit cannot be rendered whole", "unit", u)
	}
	l.recordEvents(u, r.Events)
	if l.env.Store.Set(u, r.Precedence, r.Objects) {
		// A unit that wants something else now is worth another try at once.
		l.release(u)
	}
	l.traceRender(u, len(r.Objects))
}

// recordEvents writes those Events of a unit that no other unit has already. When the last unit with an Event has lost it, and
// one has it again later, it is written anew.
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

// notifyRealised tells the concerns which units are realised now. That may make other units dirty or realised in turn.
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
