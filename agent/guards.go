package agent

import (
	"maps"
	"slices"

	"towtank/agent/unit"
	"towtank/datapath"
)

// guards tracks the units that render network policies, called guards. Their flows must be written together: with only
// half of a policy update installed, the switch might allow traffic that both the old and the new policies deny. All
// dirty guards are therefore rendered together and sent in one OpenFlow bundle.
//
// If the switch rejects one of their flows, all guards wait. So do the new flows of the guarded units, which are the
// units that the policies protect, such as Pod sandboxes.
type guards struct {
	queues       []*queue
	renderedOnce bool // the guards have been rendered at least once
	// heldUnits has the guarded units that rendered their first flows after the guards were last rendered. Those flows
	// wait until the guards have been rendered again.
	heldUnits map[string]bool
}

// missingSource returns the name of an input, such as an API watch, that must still sync before network policies can be
// rendered. It returns "" if there is none.
func (g *guards) missingSource() string {
	for _, q := range g.queues {
		if source := q.concern.Missing(q.Name); source != "" {
			return source
		}
		if source := q.concern.Waits(q.Name); source != "" {
			return source
		}
	}
	return ""
}

// holdIfNew keeps the flows of a new unit, such as a Pod sandbox, from being installed before the network policies that
// protect it. It adds the named unit to heldUnits if policies protect that kind of unit, and the unit has no flows in
// the store yet. Call it before the unit's flows are computed.
func (g *guards) holdIfNew(name string, store *datapath.Store) {
	isFlow := func(o datapath.Object) bool { return o.Kind() == datapath.KindFlow }
	if len(g.queues) > 0 && unit.KindOf(name).Guarded && !slices.ContainsFunc(store.Objects(name), isFlow) {
		g.heldUnits[name] = true
	}
}

// releaseUnaffected lets new Pod sandboxes that no network policy can affect get their flows, by removing them from
// heldUnits. It is called while the policy flows cannot be computed, because an input has not synced.
//
// It does nothing unless the only missing input is an optional one, such as the watch on the Pods of all nodes. Without
// the required inputs, the agent cannot tell which sandboxes are affected.
func (g *guards) releaseUnaffected() {
	if len(g.heldUnits) == 0 || slices.ContainsFunc(g.queues, func(q *queue) bool { return !q.ready() }) {
		return
	}
	maps.DeleteFunc(g.heldUnits, func(name string, _ bool) bool {
		return slices.ContainsFunc(g.queues, func(q *queue) bool { return q.concern.Spares(q.Name, name) })
	})
}

// markRendered records that the flows for the network policies have just been computed. It empties heldUnits, so that
// the new Pod sandboxes that were waiting for those flows can be installed.
func (g *guards) markRendered() {
	g.renderedOnce = true
	clear(g.heldUnits)
}

// hasUndeletedGuardedFlows reports whether the named unit is protected by network policies and has been removed, but
// still has flows on the switch. The policy flows for such a unit must stay as long as the unit's own flows do.
func (l *Loop) hasUndeletedGuardedFlows(name string) bool {
	store := l.env.Store
	return len(l.guards.queues) > 0 && unit.KindOf(name).Guarded && len(store.Objects(name)) == 0 &&
		store.UnitPending(name, datapath.KindFlow)
}

// heldByGuards returns a predicate that reports whether an operation on a flow must wait, so that no traffic bypasses a
// network policy or an Egress. A guard is a unit that renders policies, and a guarded unit is one that policies
// protect, such as a Pod sandbox.
//
// The guards are blocked while one of them is quarantined, or after the switch has rejected the deletion of a guarded
// unit's flows. An operation waits if:
//   - the guards are blocked, and the operation belongs to a guard or adds a flow of a guarded unit;
//   - it adds or replaces a flow of a unit in guards.heldUnits; or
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
		// After an upgrade, a sandbox keeps the flows of the earlier release until its new ones are installed.
		isReplaced := op.Leftover && len(l.env.Store.Objects(name)) > 0
		waitsForPolicies := (!op.Delete() || isReplaced) && (refused || l.guards.heldUnits[name])
		return waitsForPolicies || l.waitsForEgressFlows(name)
	}
}

// waitsForEgressFlows reports whether the flows of the named sandbox unit must not change, because the switch has
// rejected the Egress flows of the sandbox's Pod. It returns false for a secondary interface, and for a sandbox that is
// being deleted.
//
// Without this wait, the Pod's traffic could leave with the node's address instead of the Egress IP. That would happen
// if a new sandbox got its flows, or if a sandbox lost the flow that drops its traffic until the Egresses are known.
func (l *Loop) waitsForEgressFlows(sandbox string) bool {
	s := l.env.Sandboxes.Peek(sandbox)
	if s == nil || !s.First() || len(l.env.Store.Objects(sandbox)) == 0 {
		return false
	}
	name := unit.PodEgress.Of(s.PodKey())
	q := l.quarantined[name]
	return q != nil && !q.released && l.env.Store.UnitPending(name, datapath.KindFlow)
}
