package agent

import (
	"maps"
	"slices"

	"towtank/agent/internal/concern"
	"towtank/datapath"
	"towtank/internal/agent/unit"
)

// guards tracks the units of network policies, whose flows must be written together. With only half of a policy update
// installed, the switch might allow traffic that both the old and the new policies deny. All dirty guards are therefore
// rendered in one turn and sent in one bundle. If one flow is rejected, all guards wait, and so do the new flows of the
// units that they guard, such as sandboxes.
type guards struct {
	queues       []*queue
	renderedOnce bool // the guards have been rendered at least once
	// heldUnits has the guarded units that rendered their first flows after the guards were last rendered. Those flows
	// wait until the guards have been rendered again.
	heldUnits map[string]bool
}

// missingSource returns a source that must sync before the guards can be rendered, or "" if there is none.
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

// holdIfNew is called before the unit name is rendered. If it is a guarded unit that has no flows yet, holdIfNew adds
// it to heldUnits, so that its flows are not installed before its policies.
func (g *guards) holdIfNew(name string, store *datapath.Store) {
	isFlow := func(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
	if len(g.queues) > 0 && unit.KindOf(name).Guarded && !slices.ContainsFunc(store.Objects(name), isFlow) {
		g.heldUnits[name] = true
	}
}

// releaseUnaffected is called while the guards wait for a source. It removes the units from heldUnits that do not
// depend on the guards. It does nothing until the guards' basic sources have synced, because it cannot decide before.
func (g *guards) releaseUnaffected() {
	if len(g.heldUnits) == 0 || slices.ContainsFunc(g.queues, func(q *queue) bool { return !q.ready() }) {
		return
	}
	maps.DeleteFunc(g.heldUnits, func(name string, _ bool) bool {
		return slices.ContainsFunc(g.queues, func(q *queue) bool { return concern.Spares(q.concern, q.Name, name) })
	})
}

// markRendered records that the guards were rendered in this turn, which releases all held units.
func (g *guards) markRendered() {
	g.renderedOnce = true
	clear(g.heldUnits)
}

// hasUndeletedGuardedFlows reports whether name is a guarded unit that has been removed, but whose flows are still on
// the switch. The policy flows for such a unit must stay as long as its own flows do.
func (l *Loop) hasUndeletedGuardedFlows(name string) bool {
	store := l.env.Store
	return len(l.guards.queues) > 0 && unit.KindOf(name).Guarded && len(store.Objects(name)) == 0 &&
		store.UnitPending(name, datapath.KindFlow)
}

// heldByGuards returns a predicate that reports whether a flow op must wait so that no traffic bypasses a policy or an
// Egress. An op waits if:
//   - a guard is quarantined, or the deletion of a guarded unit's flows was rejected, and the op belongs to a guard or
//     adds a flow of a guarded unit;
//   - it adds a flow of a unit in guards.heldUnits; or
//   - it belongs to a sandbox whose Egress flows were rejected.
func (l *Loop) heldByGuards() func(datapath.Op) bool {
	refused := false
	//determinism:ignore it is any of them
	for name, q := range l.quarantined {
		refused = refused || (!q.released && (unit.KindOf(name).Guard || l.hasUndeletedGuardedFlows(name)))
	}
	return func(op datapath.Op) bool {
		nothingHeld := len(l.quarantined) == 0 && len(l.guards.heldUnits) == 0
		if nothingHeld || op.Kind() != datapath.KindFlow || len(op.Units) == 0 {
			return false
		}
		name := op.Units[0]
		kind := unit.KindOf(name)
		if kind.Guard && refused {
			return true
		}
		if !kind.Guarded {
			return false
		}
		waitsForPolicies := !op.Delete() && (refused || l.guards.heldUnits[name])
		return waitsForPolicies || l.waitsForEgressFlows(name)
	}
}

// waitsForEgressFlows reports whether sandbox is a Pod's primary interface, is not being deleted, and the switch has
// rejected the Pod's Egress flows. The sandbox's flows must not change then: the Pod would leave with its node's
// address if the sandbox got its flows, or lost the flow that drops traffic until the Egresses are known.
func (l *Loop) waitsForEgressFlows(sandbox string) bool {
	s := l.state.Sandboxes.Peek(sandbox)
	if s == nil || !s.First() || len(l.env.Store.Objects(sandbox)) == 0 {
		return false
	}
	name := unit.PodEgress.Of(s.PodKey())
	q := l.quarantined[name]
	return q != nil && !q.released && l.env.Store.UnitPending(name, datapath.KindFlow)
}
