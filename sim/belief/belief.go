// Package belief is the reference model for which version of an API object a node should consider current. The
// simulator's invariants use it, and it shares no code with the agent. Start with Record.
//
// Each watch event, list and live read (direct GET) is an observation of one moment in the API server's history, and
// resource versions order these moments. For each name, the node must use the observation of the latest moment,
// whatever the order of arrival:
//
//	history of a name:   v3 created (UID a)    v5 deleted    v8 created (UID b)    v9 labelled
//	received:            read: b at v8, then watch: a at v3, gone at v5, b at v8, b at v9
//	current:             b at v8 ........................................................ b at v9
package belief

import (
	"maps"
	"slices"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// moment is a point in the API server's history. It is twice the resource version, so that odd values can stand for the
// times between versions: 2*v is version v, and 2*v+1 is just after it.
type moment uint64

func momentOf(o metav1.Object) moment {
	version, _ := strconv.ParseUint(o.GetResourceVersion(), 10, 64) // simulated versions are always numbers
	return moment(2 * version)
}

// observation records whether an object with a given name existed at a moment.
type observation struct {
	at     moment
	exists bool
	isRead bool // it comes from a direct GET
}

// Record tracks what one process has observed about the objects of one kind through watches, lists and direct GETs. For
// each object, it keeps the observation with the latest resource version. The zero value is ready to use.
type Record struct {
	latest map[string]observation // by namespace/name, or name
	// watched has the names that exist as far as the watch alone has reported.
	watched map[string]bool
	// listed is the moment of the latest list. A list is an observation of every name.
	listed moment
}

// Watched records a watch event. It returns false if the event is stale, because a direct GET has already returned a
// later version of the same object. The events of a watch are in order: their versions go back only if the API server
// has been restored from a backup.
func (r *Record) Watched(e kube.Event) bool {
	s := observation{at: momentOf(e.Object.(metav1.Object)), exists: e.Type != kube.Deleted}
	if e.Tombstone {
		// A tombstone shows only that the deletion came after the last version that the watch reported.
		s.at++
	}
	if r.watched == nil {
		r.watched = map[string]bool{}
	}
	delete(r.watched, e.Key)
	if s.exists {
		r.watched[e.Key] = true
	}
	if latest := r.latest[e.Key]; latest.isRead && s.at < latest.at {
		return false
	}
	r.store(e.Key, s)
	return true
}

// Read records the object o, which a direct GET has returned for the given key. It returns true if o is newer than both
// the last observation of that key and the latest list. Otherwise it ignores o, and returns false.
func (r *Record) Read(key string, o metav1.Object) bool {
	s := observation{at: momentOf(o), exists: true, isRead: true}
	if s.at <= max(r.latest[key].at, r.listed) {
		return false
	}
	r.store(key, s)
	return true
}

// Listed records that the process has received a complete list of the objects, at the given resource version. It
// returns the sorted keys of the objects that must have been deleted: an earlier direct GET returned them, but the list
// does not contain them.
func (r *Record) Listed(version uint64) (gone []string) {
	r.listed = max(r.listed, moment(2*version))
	maps.DeleteFunc(r.latest, func(key string, s observation) bool {
		if s.at > r.listed || r.watched[key] {
			return false
		}
		if s.exists {
			gone = append(gone, key)
		}
		return true
	})
	slices.Sort(gone)
	return gone
}

// ForgetDeleted saves memory by discarding the observations of deleted objects. Afterwards, Record.Read no longer
// rejects a stale version of such an object. Call ForgetDeleted only if the simulation's correctness checks (its
// invariants) are off.
func (r *Record) ForgetDeleted() {
	maps.DeleteFunc(r.latest, func(_ string, s observation) bool { return !s.exists })
}

// InWatch reports whether the object with the given key exists according to the latest watch event for that key. Direct
// GETs do not count.
func (r *Record) InWatch(key string) bool { return r.watched[key] }

func (r *Record) store(key string, s observation) {
	if r.latest == nil {
		r.latest = map[string]observation{}
	}
	r.latest[key] = s
}
