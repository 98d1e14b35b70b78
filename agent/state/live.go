package state

import (
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/reads"
)

// liveTable is the only writer of a table whose objects come both from a watch and from live reads (direct GET
// requests). The two sources are not ordered, so it compares resource versions: an older version never replaces a newer
// one, and an object that the watch never reports does not stay forever.
type liveTable[P interface {
	comparable
	metav1.Object
	runtime.Object
}] struct {
	table reads.Mutable[string, P]
	// ahead has the versions of the rows that a read returned and that the watch has not reached.
	ahead map[string]uint64
	// complete is a version up to which the watch has reported every change.
	complete uint64
}

// applyWatch applies a watch event to the table, and returns the object that the table had before, or nil. It ignores
// the event if a direct GET request has already returned a newer version.
func (l *liveTable[P]) applyWatch(e boundary.ObjectEvent) runtime.Object {
	version := e.Version
	if o, exists := e.Object.(metav1.Object); exists {
		version = boundary.VersionOf(o)
	} else {
		// Only deletions are certain to arrive in version order, because a list is sorted by name. A deletion that was
		// detected by a relist has no version.
		l.complete = max(l.complete, version)
	}
	if version < l.ahead[e.Key] {
		return l.table.Get(e.Key)
	}
	delete(l.ahead, e.Key)
	var none P
	old := l.table.Get(e.Key)
	now, _ := e.Object.(P)
	l.table.Put(e.Key, now, now != none)
	if old == none {
		return nil
	}
	return old
}

// applyRead stores the object o, which a direct GET request has returned. It does nothing if the table already reflects
// that resource version or a later one.
func (l *liveTable[P]) applyRead(key string, o P) {
	var none P
	version := boundary.VersionOf(o)
	if version == 0 { // a fake client has no versions, so its watch always wins
		if known := l.table.Get(key); known == none || known.GetUID() != o.GetUID() {
			l.table.Set(key, o)
		}
		return
	}
	if known := l.table.Get(key); version <= l.complete || (known != none && version <= boundary.VersionOf(known)) {
		return
	}
	if l.ahead == nil {
		l.ahead = map[string]uint64{}
	}
	l.ahead[key] = version
	l.table.Set(key, o)
}

// applyList is called when a LIST request has completed at the given resource version. It removes the objects that only
// a direct GET request has returned, at that version or an earlier one. The list did not contain these objects, so they
// have been deleted.
func (l *liveTable[P]) applyList(version uint64) {
	l.complete = max(l.complete, version)
	for _, key := range slices.Sorted(maps.Keys(l.ahead)) {
		if l.ahead[key] <= version {
			delete(l.ahead, key)
			l.table.Delete(key)
		}
	}
}
