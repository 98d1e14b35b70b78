package agent

import (
	"maps"
	"slices"

	"towtank/agent/internal/concern"
	"towtank/datapath"
	"towtank/internal/plugin/unit"
)

// guards are the units whose flows make sense only together: with half of a change of policies, a switch may allow what
// is forbidden before and after it. So all that are dirty are rendered in one turn, and go in one bundle. If one flow
// is refused they all wait, and so do new flows of the units that they guard.
type guards struct {
	queues       []*queue
	renderedOnce bool // they all were, once
	// heldUnits are the guarded units that have got their first flows since the guards were last rendered.
	heldUnits map[string]bool
}

// missingSource returns a source that the guards wait for, "" if there is none.
func (g *guards) missingSource() string {
	for _, q := range g.queues {
		if source := concern.Missing(q.concern, q.Name); source != "" {
			return source
		}
		if source := concern.Waits(q.concern, q.Name); source != "" {
			return source
		}
	}
	return ""
}

// holdIfNew notes a unit that is about to be rendered.
func (g *guards) holdIfNew(name string, store *datapath.Store) {
	isFlow := func(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
	if len(g.queues) > 0 && unit.KindOf(name).Guarded && !slices.ContainsFunc(store.Objects(name), isFlow) {
		g.heldUnits[name] = true
	}
}

// releaseUnaffected lets the new units go ahead that need nothing of the guards, which are waiting. That can be decided only when
// the sources are there that the guards always need.
func (g *guards) releaseUnaffected() {
	if len(g.heldUnits) == 0 || slices.ContainsFunc(g.queues, func(q *queue) bool { return !q.ready() }) {
		return
	}
	maps.DeleteFunc(g.heldUnits, func(name string, _ bool) bool {
		return slices.ContainsFunc(g.queues, func(q *queue) bool { return concern.Spares(q.concern, q.Name, name) })
	})
}

// markRendered is called at the end of a turn in which the guards were rendered.
func (g *guards) markRendered() {
	g.renderedOnce = true
	clear(g.heldUnits)
}

// hasUndeletedGuardedFlows reports whether a unit is to go and its flows could not be deleted: those of the guards stay with
// them.
func (l *Loop) hasUndeletedGuardedFlows(name string) bool {
	store := l.env.Store
	return len(l.guards.queues) > 0 && unit.KindOf(name).Guarded && len(store.Objects(name)) == 0 &&
		store.UnitPending(name, datapath.KindFlow)
}

// heldByGuards returns the function that reports whether an op has to wait for the guards now.
func (l *Loop) heldByGuards() func(datapath.Op) bool {
	refused := false
	//determinism:ignore it is any of them
	for name, q := range l.quarantined {
		refused = refused || (!q.released && (unit.KindOf(name).Guard || l.hasUndeletedGuardedFlows(name)))
	}
	return func(op datapath.Op) bool {
		if (len(l.quarantined) == 0 && len(l.guards.heldUnits) == 0) || op.Kind() != datapath.KindFlow ||
			len(op.Units) == 0 {
			return false
		}
		name := op.Units[0]
		kind := unit.KindOf(name)
		return (kind.Guard && refused) ||
			(kind.Guarded && ((!op.Delete() && (refused || l.guards.heldUnits[name])) || l.waitsForEgressFlows(name)))
	}
}

// waitsForEgressFlows reports whether a sandbox is to stay, and the Egress flows of its Pod were refused. The Pod would leave
// with its node's address if the sandbox got its own flows, or lost the one that drops until the Egresses are known.
func (l *Loop) waitsForEgressFlows(sandbox string) bool {
	s := l.state.Sandboxes.Peek(sandbox)
	if s == nil || !s.First() || len(l.env.Store.Objects(sandbox)) == 0 {
		return false
	}
	name := unit.PodEgress.Of(s.PodKey())
	q := l.quarantined[name]
	return q != nil && !q.released && l.env.Store.UnitPending(name, datapath.KindFlow)
}
