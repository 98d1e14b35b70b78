package agent

import "maps"

// firstSync tracks the initial programming of the node, after the agent starts or after Open vSwitch restarts without
// its flows. It covers only the units that exist when all sources have synced, so that constant changes in a busy
// cluster do not keep the agent unready.
type firstSync struct {
	done bool
	// awaited has the units that the first sync still waits for. It is nil until all sources have synced. The value is
	// true until the unit has been rendered.
	awaited map[string]bool
}

// markRendered records that unit has been rendered.
func (f *firstSync) markRendered(unit string) {
	if f.awaited[unit] {
		f.awaited[unit] = false
	}
}

// advanceFirstSync updates the first sync: it stops waiting for rendered units that are now realised, removed or
// quarantined, and sets done when no unit is left.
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
		if unrendered {
			return false
		}
		return !store.Has(u) || store.Realised(u) || l.quarantined[u] != nil
	})
	f.done = len(f.awaited) == 0
}
