package agent

import (
	"towtank/datapath/openflow"
	"towtank/internal/plugin/unit"
)

// releaseOrphans lets objects be deleted that no unit wants, once every source was heard and everything was rendered.
// Before that, the unit that wants them may just not have been heard of: deleting them would cut traffic.
func (l *Loop) releaseOrphans() {
	if !l.dumped || len(l.dirty) > 0 {
		return
	}
	if l.orphansReleased && len(l.env.Store.Orphans()) == 0 || !l.hasSynced() {
		return
	}
	l.env.Store.AllRendered()
	l.hasAntreaFlows = false
	l.orphansReleased = true
	if n := l.reassignOrphans() + l.env.Store.ReleaseOrphans(nil); n > 0 {
		l.stats.Orphans += uint64(n)
		l.env.Log.V(2).Info("Deleting objects that nobody wants", "count", n)
	}
}

// reassignOrphans hands flows and groups of an earlier agent process back to the unit that they were made for, which their
// cookies tell. The unit wants others now. With the unit the old ones are deleted together with the making of the new
// ones: if Open vSwitch refuses those, the old ones stay and go on forwarding.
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
