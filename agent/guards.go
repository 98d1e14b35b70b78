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
	kinds    []*queue
	rendered bool // they all were, once
	// unknown are the guarded units that have got their first flows since the guards were last rendered.
	unknown map[string]bool
}

// missing returns a source that the guards wait for, "" if there is none.
func (g *guards) missing() string {
	for _, q := range g.kinds {
		if source := concern.Missing(q.concern, q.Name); source != "" {
			return source
		}
		if source := concern.Waits(q.concern, q.Name); source != "" {
			return source
		}
	}
	return ""
}

// admit notes a unit that is about to be rendered.
func (g *guards) admit(name string, store *datapath.Store) {
	isFlow := func(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
	if len(g.kinds) > 0 && unit.KindOf(name).Guarded && !slices.ContainsFunc(store.Objects(name), isFlow) {
		g.unknown[name] = true
	}
}

// spare lets the new units go ahead that need nothing of the guards, which are waiting. That can be decided only when
// the sources are there that the guards always need.
func (g *guards) spare() {
	if len(g.unknown) == 0 || slices.ContainsFunc(g.kinds, func(q *queue) bool { return !q.ready() }) {
		return
	}
	maps.DeleteFunc(g.unknown, func(name string, _ bool) bool {
		return slices.ContainsFunc(g.kinds, func(q *queue) bool { return concern.Spares(q.concern, q.Name, name) })
	})
}

// caughtUp is called at the end of a turn in which the guards were rendered.
func (g *guards) caughtUp() {
	g.rendered = true
	clear(g.unknown)
}

// outlivesGuards reports whether a unit is to go and its flows could not be deleted: those of the guards stay with
// them.
func (l *Loop) outlivesGuards(name string) bool {
	store := l.env.Store
	return len(l.guards.kinds) > 0 && unit.KindOf(name).Guarded && len(store.Objects(name)) == 0 &&
		store.UnitPending(name, datapath.KindFlow)
}

// heldByGuards returns the function that reports whether an op has to wait for the guards now.
func (l *Loop) heldByGuards() func(datapath.Op) bool {
	refused := false
	//determinism:ignore it is any of them
	for name, q := range l.quarantined {
		refused = refused || (!q.released && (unit.KindOf(name).Guard || l.outlivesGuards(name)))
	}
	return func(op datapath.Op) bool {
		if (len(l.quarantined) == 0 && len(l.guards.unknown) == 0) || op.Kind() != datapath.KindFlow ||
			len(op.Units) == 0 {
			return false
		}
		name := op.Units[0]
		kind := unit.KindOf(name)
		return (kind.Guard && refused) ||
			(kind.Guarded && ((!op.Delete() && (refused || l.guards.unknown[name])) || l.lacksEgress(name)))
	}
}

// lacksEgress reports whether a sandbox is to stay, and the Egress flows of its Pod were refused. The Pod would leave
// with its node's address if the sandbox got its own flows, or lost the one that drops until the Egresses are known.
func (l *Loop) lacksEgress(sandbox string) bool {
	s := l.state.Sandboxes.Peek(sandbox)
	if s == nil || !s.First() || len(l.env.Store.Objects(sandbox)) == 0 {
		return false
	}
	name := unit.PodEgress.Of(s.PodKey())
	q := l.quarantined[name]
	return q != nil && !q.released && l.env.Store.UnitPending(name, datapath.KindFlow)
}
