package apiserver

import (
	"maps"
	"sync"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// cachedObject is one version of an API object. It is serialised at most once per encoding, and all watches share the
// result.
type cachedObject struct {
	object  runtime.Object
	encoded [numEncodings]func() ([]byte, error)
}

func newCachedObject(o runtime.Object) *cachedObject {
	s := &cachedObject{object: o}
	for e := range numEncodings {
		s.encoded[e] = sync.OnceValues(func() ([]byte, error) { return e.encodeObject(o) })
	}
	return s
}

// record is one write to an API object (a create, update or delete), kept so that watches can replay it.
type record struct {
	version uint64
	event   kube.Event
	old     *cachedObject // the object before the write; nil if the write created it
	new     *cachedObject
}

// history holds the most recent writes of one kind, in order, and the current objects of that kind.
type history struct {
	limit   int
	records []record
	// compacted is the resourceVersion of the newest write that is no longer in records. A watch can resume from this
	// version or a later one.
	compacted    uint64
	objectsByKey map[string]*cachedObject
	version      uint64 // of the last write
}

func newHistory(limit int, objects []runtime.Object) *history {
	h := &history{limit: limit, objectsByKey: map[string]*cachedObject{}}
	for _, o := range objects {
		h.objectsByKey[keyOf(o)] = newCachedObject(o)
		h.version = max(h.version, versionOf(o))
		h.compacted = h.version
	}
	return h
}

// snapshot returns a frozen copy of the current objects, as a history with the given resourceVersion and no recorded
// writes.
func (h *history) snapshot(version uint64) *history {
	return &history{objectsByKey: maps.Clone(h.objectsByKey), version: version}
}

// add records the write e, and applies it to the current objects. When the history reaches twice its limit, add
// discards all but the newest h.limit writes.
func (h *history) add(e kube.Event) {
	key := keyOf(e.Object)
	r := record{version: versionOf(e.Object), event: e, old: h.objectsByKey[key], new: newCachedObject(e.Object)}
	h.records = append(h.records, r)
	if len(h.records) >= 2*h.limit {
		n := len(h.records) - h.limit
		h.compacted = h.records[n-1].version
		h.records = append([]record(nil), h.records[n:]...)
	}
	h.version = r.version
	if e.Type == kube.Deleted {
		delete(h.objectsByKey, key)
	} else {
		h.objectsByKey[key] = r.new
	}
}

// after returns the writes that are newer than the given resourceVersion. It returns false if the history has already
// discarded some of those writes.
func (h *history) after(version uint64) ([]record, bool) {
	if version < h.compacted {
		return nil, false
	}
	i := len(h.records)
	for i > 0 && h.records[i-1].version > version {
		i--
	}
	return h.records[i:], true
}

func versionOf(o runtime.Object) uint64 {
	m, err := meta.Accessor(o)
	if err != nil {
		return 0
	}
	return boundary.VersionOf(m)
}

func keyOf(o runtime.Object) string {
	m, err := meta.Accessor(o)
	if err != nil {
		return ""
	}
	return m.GetNamespace() + "/" + m.GetName()
}
