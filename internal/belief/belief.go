// Package belief is the judge's rule for what a node may believe about the objects of the API. It shares no code with
// the agent.
//
// Everything that a node receives is a statement about one moment in the API server's history, and resource versions
// order these moments. Of all statements about a name, the node has to believe the one about the latest moment,
// whatever the order of their arrival:
//
//	history of a name:   v3 created (UID a)    v5 deleted    v8 created (UID b)    v9 labelled
//	received:            read: b at v8, then watch: a at v3, gone at v5, b at v8, b at v9
//	belief:              b at v8 ........................................................ b at v9
package belief

import (
	"maps"
	"slices"
	"strconv"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// moment is a point in the API server's history: twice a resource version, or one more for the time just after it.
type moment uint64

func momentOf(o metav1.Object) moment {
	version, _ := strconv.ParseUint(o.GetResourceVersion(), 10, 64) // the simulated API server counts
	return moment(2 * version)
}

// observation says whether an object of a name existed at a moment.
type observation struct {
	at     moment
	exists bool
}

// Record has the latest statements that one process has received about the objects of one kind. The zero Record has
// none.
type Record struct {
	latest map[string]observation // by namespace/name, or name
	// watched has the names that exist as far as the watch alone has reported.
	watched map[string]bool
	// listed is the moment of the latest list, which is a statement about every name.
	listed moment
}

// Watched takes an addition, change or deletion from a watch, and reports whether it is the belief from now on.
func (r *Record) Watched(e kube.Event) bool {
	s := observation{at: momentOf(e.Object.(metav1.Object)), exists: e.Type != kube.Deleted}
	if e.Tombstone {
		// All that is known of the deletion is that it followed the last version that the watch has reported.
		s.at++
	}
	if r.watched == nil {
		r.watched = map[string]bool{}
	}
	delete(r.watched, e.Key)
	if s.exists {
		r.watched[e.Key] = true
	}
	if s.at < r.latest[e.Key].at {
		return false
	}
	r.store(e.Key, s)
	return true
}

// Read takes the answer to a live read, and reports whether it is the belief from now on.
func (r *Record) Read(key string, o metav1.Object) bool {
	s := observation{at: momentOf(o), exists: true}
	if s.at <= max(r.latest[key].at, r.listed) {
		return false
	}
	r.store(key, s)
	return true
}

// Listed takes the end of a list at a resource version. It returns the sorted names of the objects that were read
// before the list was taken and that the list lacks: they have been deleted.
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

// ForgetDeleted frees the statements about deleted objects. A late answer to a live read is believed afterwards, so
// only a simulator that checks no invariants may call it.
func (r *Record) ForgetDeleted() {
	maps.DeleteFunc(r.latest, func(_ string, s observation) bool { return !s.exists })
}

// InWatch reports whether the watch has reported an object, and not its deletion.
func (r *Record) InWatch(key string) bool { return r.watched[key] }

func (r *Record) store(key string, s observation) {
	if r.latest == nil {
		r.latest = map[string]observation{}
	}
	r.latest[key] = s
}
