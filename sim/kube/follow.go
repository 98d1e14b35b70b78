package kube

import (
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Following says what a Cluster still does itself when it is the copy of a real one.
type Following struct {
	Now func() time.Time
	// Controllers are those of workloads and EndpointSlices, and the garbage collector.
	Controllers, Scheduler bool
	// Schedules reports whether the scheduler places a Pod.
	Schedules func(*corev1.Pod) bool
	// Holds reports whether a kubelet must not start a Pod yet. It may be nil.
	Holds func(*corev1.Pod) bool
}

// Holds reports whether a Pod waits for something in the real cluster before it starts.
func (c *Cluster) Holds(pod *corev1.Pod) bool {
	return c.following != nil && c.following.Holds != nil && c.following.Holds(pod)
}

// Follow makes the Cluster the copy of a real one, whose objects Put brings. The real API server allocates and
// validates: updates are taken as they are.
func (c *Cluster) Follow(f Following) {
	c.following = &f
	c.cfg.Now = f.Now
}

// Put stores an object as it is but for its resource version, and removes the one with the key if o is nil. The caller
// may not change o any more. Controllers and watches learn of it with the next Sync.
func (c *Cluster) Put(kind Kind, key string, o runtime.Object) {
	t := c.tables[kind]
	old := t.objects[key]
	now, _ := o.(object)
	if old != nil && (now == nil || now.GetUID() != old.GetUID()) {
		c.remove(t, old)
		old = nil
	}
	if now == nil {
		return
	}
	clearType(t, now)
	if old != nil {
		c.store(t, old, now)
		return
	}
	c.version++
	now.SetResourceVersion(strconv.FormatUint(c.version, 10))
	t.objects[key] = now
	c.notify(t, Added, key, nil, now)
}

// Sync runs the controllers, and wakes the watches.
func (c *Cluster) Sync() { c.finishWrite() }

// New returns an empty object of a kind that has an effect, nil of another.
func (k Kind) New() runtime.Object {
	if info := kindByName[k]; info != nil && info.hasEffect {
		return info.newObject()
	}
	return nil
}

// dropExternalWork forgets the work of controllers that the real cluster has.
func (c *Cluster) dropExternalWork() {
	d := &c.dirty
	if !c.following.Controllers {
		clear(d.orphans)
		clear(d.workloads)
		clear(d.services)
		clear(d.endpoints)
	}
	d.schedule = d.schedule && c.following.Scheduler
}

// Forget drops what is remembered of deleted objects: their last versions and their Events.
func (c *Cluster) Forget() {
	for _, info := range kinds {
		if t := c.tables[info.kind]; len(t.deleted) > 0 {
			t.compactedVersion = t.deleted[len(t.deleted)-1].version
			t.deleted = nil
		}
	}
	events := c.events
	c.events = nil
	clear(c.eventIndex)
	for _, e := range events {
		if _, err := c.Get(e.Kind, e.Namespace, e.Name); err == nil {
			c.record(e)
			c.events[len(c.events)-1] = e // record has reset the count and the times
		}
	}
}
