package kube

import (
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Following configures a Cluster that mirrors a real cluster. It specifies which control plane tasks the Cluster still
// performs itself.
type Following struct {
	Now func() time.Time
	// Controllers enables the workload and EndpointSlice controllers and the garbage collector. Scheduler enables the
	// scheduler.
	Controllers, Scheduler bool
	// Schedules reports whether the simulated scheduler is responsible for a Pod.
	Schedules func(*corev1.Pod) bool
	// Holds reports whether a kubelet must not start a Pod yet. It may be nil.
	Holds func(*corev1.Pod) bool
}

// Holds reports whether the kubelet must delay the start of the given Pod. It returns the answer of the callback
// Following.Holds. It returns false if that callback is nil, or if the Cluster does not mirror a real cluster.
func (c *Cluster) Holds(pod *corev1.Pod) bool {
	return c.following != nil && c.following.Holds != nil && c.following.Holds(pod)
}

// Follow turns the Cluster into a mirror of a real cluster, whose objects the caller copies in with Put. From then on,
// updates of metadata and spec are stored without validation or allocation, because the real API server does both.
func (c *Cluster) Follow(f Following) {
	c.following = &f
	c.cfg.Now = f.Now
}

// Put stores the object o under the given key without validation, and gives it a new resource version. If o is nil, Put
// removes the object with that key. The caller must not modify o afterwards. The caller must also call Sync, which runs
// the controllers and announces the new watch events.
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

// Sync runs the controllers until they have no work left. It then calls Config.Wake if a watch has new events. Call
// Sync after Put.
func (c *Cluster) Sync() { c.finishWrite() }

// New returns an empty object of kind k. It returns nil if the kind is unknown, or if objects of the kind are only
// stored and have no effect in the simulation.
func (k Kind) New() runtime.Object {
	if info := kindByName[k]; info != nil && info.hasEffect {
		return info.newObject()
	}
	return nil
}

// dropExternalWork discards the queued work of the simulated controllers unless Following.Controllers is set, and the
// queued work of the scheduler unless Following.Scheduler is set. Call it only if the Cluster mirrors a real cluster,
// whose own control plane does the discarded work.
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

// Forget frees the memory that is still used for deleted objects. It drops the history of deletions that DeletedSince
// returns, and the Events about objects that no longer exist.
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
