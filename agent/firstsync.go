package agent

import "maps"

// firstSync tracks whether the node has everything that the agent knew when it started, or when Open vSwitch came back
// without its flows. Later changes are not waited for, so a busy cluster does not keep the agent unready.
type firstSync struct {
	done bool
	// awaited has the units that are waited for, and is nil until those are known. The value is set while a unit has not
	// been rendered.
	awaited map[string]bool
}

// markRendered notes that a unit was rendered.
func (f *firstSync) markRendered(unit string) {
	if f.awaited[unit] {
		f.awaited[unit] = false
	}
}

// advanceFirstSync stops waiting for the units that are realised or refused.
func (l *Loop) advanceFirstSync() {
	f := &l.firstSync
	store := l.env.Store
	if f.done || !l.connected || l.dumpStale || l.dumping {
		return
	}
	if f.awaited == nil {
		if !l.hasSynced() {
			return
		}
		f.awaited = maps.Clone(l.dirty)
		for _, u := range store.Units() {
			f.awaited[u] = l.dirty[u]
		}
	}
	maps.DeleteFunc(f.awaited, func(u string, unrendered bool) bool {
		return !unrendered && (!store.Has(u) || store.Realised(u) || l.quarantined[u] != nil)
	})
	f.done = len(f.awaited) == 0
}
