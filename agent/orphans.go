package agent

import (
	"slices"

	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/agent/unit"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// releaseOrphans allows the Store to delete orphans: the flows, routes and other objects on the node that the agent
// does not want. An orphan stays until all kinds of units that could want it have been rendered. Before then, it may
// belong to a Pod or Service that is not known yet, and deleting it would cut traffic. It does not wait for other
// kinds, so a watch of Egresses that hangs does not keep the flows of a Service's former endpoint.
func (l *Loop) releaseOrphans() {
	unrendered := l.unrenderedKinds()
	if unrendered == 0 {
		l.env.Store.AllRendered()
		l.hasAntreaFlows = false
	}
	// An earlier search has found all that this one would, unless a further kind has been rendered since.
	if l.hasAntreaFlows || slices.ContainsFunc(l.orphanSearches, unrendered.Includes) {
		return
	}
	l.orphanSearches = append(l.orphanSearches, unrendered)

	store := l.env.Store
	isOnNode := func(k datapath.Key) bool { return store.Known(k) != nil }
	owners := pipeline.Of(l.env.State).Owners(store.Unowned(), isOnNode)
	isUnwanted := func(o datapath.Object) bool { return !owners.Of(o).Overlaps(unrendered) }
	if n := l.reassignOrphans(store.Orphans(isUnwanted)) + store.ReleaseOrphans(isUnwanted); n > 0 {
		l.stats.Orphans += uint64(n)
		l.env.Log.V(2).Info("Deleting orphaned datapath objects", "count", n)
	}
}

// unrenderedKinds returns the kinds of units whose desired objects are not all known, because an input has not synced
// or a unit is dirty.
func (l *Loop) unrenderedKinds() (kinds unit.KindSet) {
	for _, q := range l.queues {
		if !q.ready() || len(q.dirty) > 0 || (q.Guard && !l.guards.renderedOnce) {
			kinds |= unit.SetOf(q.Kind)
		}
	}
	// Until the node's own ports and addresses are known, the units of most kinds render only a part of their objects.
	hasBasics := l.env.View.Synced(state.Ports, state.Links, state.Addresses, state.OwnPorts)
	if !hasBasics || kinds.Overlaps(unit.SetOf(unit.Host.Kind)) {
		return unit.AllKinds
	}
	return kinds
}

// reassignOrphans assigns each flow and group among the given orphans to the existing unit, such as a Service port,
// that has the same OpenFlow cookie. It returns how many it assigned.
//
// An assigned object is deleted in the same batch of writes that installs the unit's new flows. If Open vSwitch rejects
// the new flows, the old flows therefore stay and keep forwarding.
func (l *Loop) reassignOrphans(orphans []datapath.Object) (given int) {
	if len(orphans) == 0 {
		return 0
	}
	st := l.env.Store
	units := map[uint64]string{}
	for _, u := range st.Units() {
		if c := unit.CookieOf(u); c != 0 {
			units[c] = u
		}
	}
	for _, o := range orphans {
		var cookie uint64
		switch t := o.(type) {
		case *openflow.Flow:
			cookie = t.Cookie()
		case *openflow.Group:
			cookie = l.env.Groups.Kept(t.ID())
		}
		if u, ok := units[cookie]; ok && st.GiveOrphan(o.Key(), u) {
			l.firstSync.await(u)
			given++
		}
	}
	return given
}

// isDeletingOrphanFlows reports whether the switch still has a released orphan flow that belongs to no unit.
func (l *Loop) isDeletingOrphanFlows() bool {
	return slices.ContainsFunc(l.env.Store.Unowned(), func(o datapath.Object) bool {
		return o.Kind() == datapath.KindFlow && l.env.Store.Leaving(o.Key())
	})
}
