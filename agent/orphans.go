package agent

import (
	"towtank/datapath/openflow"
	"towtank/internal/agent/unit"
)

// releaseOrphans allows the Store to delete the orphans: the flows, routes and other objects on the node that the agent
// does not want. It does nothing until all inputs, such as API watches, have synced and all desired objects have been
// computed. Before then, an object may belong to a Pod or Service that is not known yet, and deleting the object would
// cut traffic.
func (l *Loop) releaseOrphans() {
	if !l.dumped || len(l.dirty) > 0 {
		return
	}
	if (l.orphansReleased && len(l.env.Store.Orphans()) == 0) || !l.hasSynced() {
		return
	}
	l.env.Store.AllRendered()
	l.hasAntreaFlows = false
	l.orphansReleased = true
	if n := l.reassignOrphans() + l.env.Store.ReleaseOrphans(nil); n > 0 {
		l.stats.Orphans += uint64(n)
		l.env.Log.V(2).Info("Deleting orphaned datapath objects", "count", n)
	}
}

// reassignOrphans looks at the flows and groups on the switch that the agent does not want, such as those of a previous
// agent process. It assigns each to the existing unit, such as a Service port, that has the same OpenFlow cookie. It
// returns how many it assigned.
//
// An assigned object is deleted in the same batch of writes that installs the unit's new flows. If Open vSwitch rejects
// the new flows, the old flows therefore stay and keep forwarding.
func (l *Loop) reassignOrphans() (given int) {
	st := l.env.Store
	orphans := st.Orphans()
	if len(orphans) == 0 {
		return 0
	}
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
			given++
		}
	}
	return given
}
