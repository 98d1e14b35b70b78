package agent

import "maps"

// firstSync tracks whether the node has everything that the agent knew when it started, or when Open vSwitch came back
// without its flows. Later changes are not waited for, so a busy cluster does not keep the agent unready.
type firstSync struct {
	done bool
	// owed has the units that are waited for, and is nil until those are known. The value is set while a unit has not
	// been rendered.
	owed map[string]bool
}

// rendered notes that a unit was rendered.
func (f *firstSync) rendered(unit string) {
	if f.owed[unit] {
		f.owed[unit] = false
	}
}

// advanceFirstSync stops waiting for the units that are realised or refused.
func (l *Loop) advanceFirstSync() {
	f := &l.firstSync
	store := l.env.Store
	if f.done || !l.connected || l.reread || l.dumping {
		return
	}
	if f.owed == nil {
		if !l.heard() {
			return
		}
		f.owed = maps.Clone(l.dirty)
		for _, u := range store.Units() {
			f.owed[u] = l.dirty[u]
		}
	}
	maps.DeleteFunc(f.owed, func(u string, unrendered bool) bool {
		return !unrendered && (!store.Has(u) || store.Realised(u) || l.quarantined[u] != nil)
	})
	f.done = len(f.owed) == 0
}
