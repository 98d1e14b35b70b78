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

// Freeing takes out of the status of IPPools what nobody needs any more. One write for each pool is under way at a
// time.
type Freeing struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Log     klog.Logger
	Again   func() // has the owner call Free again
	writes  map[string]*freeing
}

// freeing is what is under way for one pool.
type freeing struct {
	flight  bool
	version string // of the pool when it was written
	delay   time.Duration
}

// Free writes the pools that have containers that are gone, or StatefulSets that are over.
func (f *Freeing) Free(pools map[string]*v1beta1.IPPool, gone func(*v1beta1.PodOwner) bool,
	over func(*v1beta1.StatefulSetOwner) bool) {
	if f.writes == nil {
		f.writes = map[string]*freeing{}
	}
	maps.DeleteFunc(f.writes, func(name string, _ *freeing) bool { return pools[name] == nil })
	for _, name := range slices.Sorted(maps.Keys(pools)) {
		p := pools[name]
		w := f.writes[name]
		if w == nil {
			w = &freeing{}
			f.writes[name] = w
		}
		if w.flight || w.version == p.ResourceVersion {
			continue // the watch brings what came of it
		}
		if next := Release(p, gone, over); next != nil {
			w.flight = true
			w.version = p.ResourceVersion
			f.Cluster.UpdateStatus(next, func(_ runtime.Object, err error) { f.written(name, w, err) })
		}
	}
}

func (f *Freeing) written(name string, w *freeing, err error) {
	if err == nil || apierrors.IsConflict(err) || apierrors.IsNotFound(err) {
		w.flight = false
		w.delay = 0
		f.Again()
		return
	}
	f.Log.Error(err, "Freeing addresses failed", "ippool", name)
	w.delay = boundary.Backoff(w.delay, err)
	f.Clock.AfterFunc(w.delay, boundary.Work, func() {
		w.flight = false
		w.version = ""
		f.Again()
	})
}

// Writing returns the pools for which a write is under way or waits to be tried again, sorted.
func (f *Freeing) Writing() []string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(f.writes)) {
		if f.writes[name].flight {
			out = append(out, name)
		}
	}
	return out
}
