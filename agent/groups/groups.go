// Package groups computes which Pods each Egress applies to, and publishes the result as EgressGroups. Agents with
// membership=egressgroup read those instead of evaluating selectors. Its [Controller] runs in towtank-controller. Like
// the agent's loop, it is driven by events and has no goroutines or clock of its own.
package groups

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/selection"
)

// Kinds lists the kinds of objects whose events the Controller needs.
var Kinds = []string{boundary.KindEgress, boundary.KindEgressGroup, boundary.KindPod, boundary.KindNamespace}

// Seams holds the Controller's dependencies: the API server, the clock, the event loop and the log. Post queues a
// function on the event loop.
type Seams struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Post    func(f func())
	Log     klog.Logger
}

// Controller keeps one EgressGroup up to date for each Egress. It is not safe for concurrent use.
type Controller struct {
	s        Seams
	egresses map[string]*v1beta1.Egress
	members  *selection.Index[string] // the selected Pods, by Egress name
	groups   map[string]*v1beta1.EgressGroup
	synced   map[string]bool
	dirty    map[string]bool // Egresses whose group must be reconciled
	inFlight map[string]bool
	backoff  map[string]time.Duration // the retry delay after a failed write, by Egress name
	turns    *boundary.Turns

	// See batch.go for these fields.
	cause       cause                    // of the event that is being handled
	randomNames map[string]bool          // hasRandomName of each Pod in members
	batches     map[string]*batch        // by Egress name
	waitingIn   map[string][]string      // the batches in which each Pod waits
	untimed     map[string]time.Duration // the delay of each batch that the current event has begun
}

// New returns a Controller. It writes nothing until Handle has received a SyncedEvent for each of Kinds.
func New(s Seams) *Controller {
	c := &Controller{
		s: s, egresses: map[string]*v1beta1.Egress{},
		groups: map[string]*v1beta1.EgressGroup{}, synced: map[string]bool{}, dirty: map[string]bool{},
		inFlight:    map[string]bool{},
		backoff:     map[string]time.Duration{},
		randomNames: map[string]bool{}, batches: map[string]*batch{}, waitingIn: map[string][]string{},
		untimed: map[string]time.Duration{},
	}
	c.members = selection.New(c.memberChanged)
	c.turns = boundary.NewTurns(s.Post, c.turn)
	return c
}

// Stop stops the controller, which then starts no more writes.
func (c *Controller) Stop() { c.turns.Stop() }

// Handle processes a boundary.ObjectEvent or boundary.SyncedEvent, and schedules a reconciliation.
func (c *Controller) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		c.handleObject(e)
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

// Ready reports whether all of Kinds have synced.
func (c *Controller) Ready() bool {
	return !slices.ContainsFunc(Kinds, func(k string) bool { return !c.synced[k] })
}

// Writing lists the EgressGroups that wait to be reconciled, are being written, or wait for a retry. Each entry has the
// form group/NAME, and the list is sorted.
func (c *Controller) Writing() []string {
	out := slices.Concat(slices.Sorted(maps.Keys(c.dirty)), slices.Sorted(maps.Keys(c.inFlight)),
		slices.Sorted(maps.Keys(c.backoff)))
	// The order does not matter, because the list is sorted below.
	for name, b := range c.batches {
		if b.timer != nil {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	out = slices.Compact(out)
	for i, name := range out {
		out[i] = "group/" + name
	}
	return out
}

// Idle reports whether the controller has synced and has no work left.
func (c *Controller) Idle() bool { return c.Ready() && !c.turns.Due() && len(c.Writing()) == 0 }

func (c *Controller) handleObject(e boundary.ObjectEvent) {
	switch e.Kind {
	case boundary.KindEgress:
		delete(c.egresses, e.Key)
		var to v1beta1.AppliedTo
		if eg, ok := e.Object.(*v1beta1.Egress); ok {
			c.egresses[e.Key] = eg
			c.dirty[e.Key] = true
			to = eg.Spec.AppliedTo
		} else {
			c.flush(e.Key)
			delete(c.batches, e.Key)
		}
		c.members.SetSelector(e.Key, to.PodSelector, to.NamespaceSelector)
	case boundary.KindEgressGroup:
		delete(c.groups, e.Key)
		if g, ok := e.Object.(*v1beta1.EgressGroup); ok {
			c.groups[e.Key] = g
		}
		c.dirty[e.Key] = true
	case boundary.KindPod:
		pod, _ := e.Object.(*corev1.Pod)
		if !selection.Selectable(pod) || pod.Spec.NodeName == "" {
			pod = nil
		}
		c.setPod(e.Key, pod)
	case boundary.KindNamespace:
		ns, _ := e.Object.(*corev1.Namespace)
		c.members.SetNamespace(e.Key, ns)
	}
}

// turn reconciles the EgressGroups that are marked dirty, except those with a write in flight. It does not delete the
// group of a deleted Egress: garbage collection does that through the owner reference.
func (c *Controller) turn() {
	if !c.Ready() {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(c.dirty)) {
		if c.inFlight[name] {
			continue
		}
		delete(c.dirty, name)
		if e := c.egresses[name]; e != nil {
			c.write(name, e)
		} else {
			delete(c.backoff, name)
		}
	}
}

// write creates or updates the EgressGroup of an Egress, unless the group is already correct apart from the changes
// that wait in its batch.
func (c *Controller) write(name string, e *v1beta1.Egress) {
	want := groupOf(e, c.members.Pods(name))
	old := c.groups[name]
	if old == nil {
		c.send(name, func(done func(runtime.Object, error)) { c.s.Cluster.Create(want, done) })
		return
	}
	b := c.batches[name]
	if old.Of(e) && slices.Equal(b.withoutWaiting(old), b.withoutWaiting(want)) {
		delete(c.backoff, name)
		return
	}
	next := old.DeepCopy()
	next.OwnerReferences = want.OwnerReferences
	next.GroupMembers = want.GroupMembers
	c.send(name, func(done func(runtime.Object, error)) { c.s.Cluster.Update(next, done) })
}

// groupOf returns the desired EgressGroup for an Egress. Its members are the given Pods, each in the form
// namespace/name.
func groupOf(e *v1beta1.Egress, pods []string) *v1beta1.EgressGroup {
	g := &v1beta1.EgressGroup{ObjectMeta: metav1.ObjectMeta{
		Name:            e.Name,
		OwnerReferences: []metav1.OwnerReference{*metav1.NewControllerRef(e, v1beta1.EgressKind)},
	}}
	for _, key := range pods {
		ns, name, _ := strings.Cut(key, "/")
		g.GroupMembers = append(g.GroupMembers,
			v1beta1.GroupMember{Pod: v1beta1.PodReference{Namespace: ns, Name: name}})
	}
	slices.SortFunc(g.GroupMembers, func(a, b v1beta1.GroupMember) int {
		return cmp.Or(cmp.Compare(a.Pod.Namespace, b.Pod.Namespace), cmp.Compare(a.Pod.Name, b.Pod.Name))
	})
	return g
}

// send runs the given API write for the named EgressGroup, and marks the group as in flight until the write completes.
// It caches the returned group, so that the next reconciliation need not wait for the watch. A failed write is retried
// with a backoff.
func (c *Controller) send(name string, call func(done func(runtime.Object, error))) {
	c.inFlight[name] = true
	call(func(o runtime.Object, err error) {
		delete(c.inFlight, name)
		switch {
		case err == nil:
			delete(c.backoff, name)
			if g, ok := o.(*v1beta1.EgressGroup); ok && isNewer(g, c.groups[name]) {
				c.groups[name] = g
			}
		case apierrors.IsConflict(err), apierrors.IsNotFound(err), apierrors.IsAlreadyExists(err):
			// The cache is stale. The watch will update it, or else the retry will. After NotFound, drop the cached
			// group: a late response may have restored it after its deletion.
			if apierrors.IsNotFound(err) {
				delete(c.groups, name)
			}
			c.retryLater(name, err)
			return
		default:
			c.s.Log.Error(err, "Failed to write EgressGroup", "egress", name)
			c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: name}, "Warning", "GroupNotWritten",
				"Failed to write the EgressGroup; the Egress does not apply to new Pods yet: "+err.Error())
			c.retryLater(name, err)
			return
		}
		c.dirty[name] = true
		c.turns.Wake()
	})
}

// isNewer reports whether the given group should replace cachedGroup. That is so if cachedGroup is nil, has another
// UID, or has a lower resource version.
func isNewer(group, cachedGroup *v1beta1.EgressGroup) bool {
	return cachedGroup == nil || group.UID != cachedGroup.UID ||
		len(group.ResourceVersion) > len(cachedGroup.ResourceVersion) ||
		(len(group.ResourceVersion) == len(cachedGroup.ResourceVersion) &&
			group.ResourceVersion > cachedGroup.ResourceVersion)
}

// retryLater reconciles the named EgressGroup again after an exponential backoff. The upper limit of the delay depends
// on the kind of error (see boundary.Backoff).
func (c *Controller) retryLater(name string, err error) {
	d := boundary.Backoff(c.backoff[name], err)
	c.backoff[name] = d
	c.s.Clock.AfterFunc(d, boundary.Work, func() {
		c.dirty[name] = true
		c.turns.Wake()
	})
}
