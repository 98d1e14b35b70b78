package pools

import (
	"maps"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// Freeing removes unused addresses from the statuses of IPPools. It has at most one write in flight for each pool.
type Freeing struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Log     klog.Logger
	Again   func() // asks the caller to call Free again
	writes  map[string]*freeingWrite
}

// freeingWrite is the state of the status write for one pool.
type freeingWrite struct {
	pending bool
	version string // the pool's resourceVersion at the last write
	delay   time.Duration
}

// Free removes the addresses of deleted containers and StatefulSets from each pool's status, and writes the statuses
// that change. The two callbacks are passed to Release, which has the details. Free skips a pool while a write to it is
// pending, or until the watch has delivered a newer version.
func (f *Freeing) Free(pools map[string]*v1beta1.IPPool, isContainerGone func(*v1beta1.PodOwner) bool,
	isStatefulSetGone func(*v1beta1.StatefulSetOwner) bool) {
	if f.writes == nil {
		f.writes = map[string]*freeingWrite{}
	}
	maps.DeleteFunc(f.writes, func(name string, _ *freeingWrite) bool { return pools[name] == nil })
	for _, name := range slices.Sorted(maps.Keys(pools)) {
		p := pools[name]
		w := f.writes[name]
		if w == nil {
			w = &freeingWrite{}
			f.writes[name] = w
		}
		if w.pending || w.version == p.ResourceVersion {
			continue // Wait until the watch delivers the result of the write.
		}
		if next := Release(p, isContainerGone, isStatefulSetGone); next != nil {
			w.pending = true
			w.version = p.ResourceVersion
			f.Cluster.UpdateStatus(next, func(_ runtime.Object, err error) { f.written(name, w, err) })
		}
	}
}

func (f *Freeing) written(name string, w *freeingWrite, err error) {
	if err == nil || apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		w.pending = false
		w.delay = 0
		f.Again()
		return
	}
	f.Log.Error(err, "Failed to release IP addresses", "ippool", name)
	w.delay = boundary.Backoff(w.delay, err)
	f.Clock.AfterFunc(w.delay, boundary.Work, func() {
		w.pending = false
		w.version = ""
		f.Again()
	})
}

// Writing returns the sorted names of the pools with a write in flight or awaiting a retry.
func (f *Freeing) Writing() []string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(f.writes)) {
		if f.writes[name].pending {
			out = append(out, name)
		}
	}
	return out
}
