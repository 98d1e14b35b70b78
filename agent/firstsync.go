package agent

import "maps"

// firstSync tracks the initial programming of the node, after the agent starts or after Open vSwitch restarts without
// its flows. The agent is unready until that programming is done. firstSync waits only for the units, such as Pods and
// Service ports, that exist at the moment when all API watches and other inputs have synced. It ignores later units, so
// that constant changes in a busy cluster cannot keep the agent unready.
type firstSync struct {
	done bool
	// awaited has the units that the first sync still waits for. It is nil until all sources have synced. The value is
	// true until the unit has been rendered.
	awaited map[string]bool
}

// markRendered records that the agent has computed the objects of the named unit, such as a Service port. It does
// nothing unless the initial programming of the node is waiting for that unit.
func (f *firstSync) markRendered(unit string) {
	if f.awaited[unit] {
		f.awaited[unit] = false
	}
}

// await makes the initial programming of the node wait for the named unit again, if that programming is in progress.
func (f *firstSync) await(unit string) {
	if _, isAwaited := f.awaited[unit]; f.awaited != nil && !f.done && !isAwaited {
		f.awaited[unit] = false
	}
}

// advanceFirstSync updates the progress of the node's initial programming, which waits for units such as Pods and
// Service ports. The wait for a unit ends once its objects have been computed, and it is installed, removed or in a
// retry backoff.
func (l *Loop) advanceFirstSync() {
	f := &l.firstSync
	store := l.env.Store
	if f.done || !l.isSwitchKnown() {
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
}

// finishFirstSync sets l.firstSync.done when no unit is awaited any more, and the flows of deleted units are gone.
func (l *Loop) finishFirstSync() {
	f := &l.firstSync
	if !f.done && f.awaited != nil && l.isSwitchKnown() {
		f.done = len(f.awaited) == 0 && !l.isDeletingOrphanFlows()
	}
}

// isSwitchKnown reports whether the switch is connected, and no dump of it is outdated or in flight.
func (l *Loop) isSwitchKnown() bool { return l.connected && !l.dumpStale && !l.dumping }
