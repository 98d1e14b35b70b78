// Package groups computes which Pods each Egress applies to, and writes it as EgressGroups, for agents that do not
// look at selectors themselves (membership=egressgroup). It runs in the controller's process, with the same kind of
// loop as the agent: events in, writes out, no goroutine and no clock of its own.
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
	"towtank/agent/internal/selection"
)

// Kinds are the kinds that the controller has to be told of.
var Kinds = []string{boundary.KindEgress, boundary.KindEgressGroup, boundary.KindPod, boundary.KindNamespace}

// Seams is everything that the controller has effects on.
type Seams struct {
	Cluster boundary.Cluster
	Clock   boundary.Clock
	Post    func(f func())
	Log     klog.Logger
}

// Controller computes and writes groups.
type Controller struct {
	s        Seams
	egresses map[string]*v1beta1.Egress
	members  *selection.Index[string] // by Egress
	groups   map[string]*v1beta1.EgressGroup
	synced   map[string]bool
	dirty    map[string]bool // Egresses whose group may differ from what it should be
	inFlight map[string]bool
	backoff  map[string]time.Duration // before the next try, of writes that failed
	turns    *boundary.Turns
}

// New returns a controller.
func New(s Seams) *Controller {
	c := &Controller{
		s: s, egresses: map[string]*v1beta1.Egress{},
		groups: map[string]*v1beta1.EgressGroup{}, synced: map[string]bool{}, dirty: map[string]bool{},
		inFlight: map[string]bool{},
		backoff:  map[string]time.Duration{},
	}
	c.members = selection.New(func(name, _ string, _ bool) { c.dirty[name] = true })
	c.turns = boundary.NewTurns(s.Post, c.turn)
	return c
}

// Stop ends the controller.
func (c *Controller) Stop() { c.turns.Stop() }

// Handle takes one event.
func (c *Controller) Handle(ev any) {
	switch e := ev.(type) {
	case boundary.ObjectEvent:
		c.handleObject(e)
	case boundary.SyncedEvent:
		c.synced[e.Kind] = true
	}
	c.turns.Wake()
}

// Ready reports whether everything that there was at the start is known.
func (c *Controller) Ready() bool {
	return !slices.ContainsFunc(Kinds, func(k string) bool { return !c.synced[k] })
}

// Writing returns the Egresses whose group is to be looked at, is being written or waits to be tried again,
// sorted, as group/NAME.
func (c *Controller) Writing() []string {
	out := slices.Concat(slices.Sorted(maps.Keys(c.dirty)), slices.Sorted(maps.Keys(c.inFlight)),
		slices.Sorted(maps.Keys(c.backoff)))
	slices.Sort(out)
	out = slices.Compact(out)
	for i, name := range out {
		out[i] = "group/" + name
	}
	return out
}

// Idle reports whether there is nothing left to do for what was heard.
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
		if pod != nil && pod.Spec.NodeName == "" {
			pod = nil // no agent has it yet
		}
		c.members.SetPod(e.Key, pod)
	case boundary.KindNamespace:
		ns, _ := e.Object.(*corev1.Namespace)
		c.members.SetNamespace(e.Key, ns)
	}
}

// turn writes the groups that differ from what they should be. A group whose Egress went is left to the API server,
// as its owner is gone.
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

// write brings the group of an Egress up to date.
func (c *Controller) write(name string, e *v1beta1.Egress) {
	want := groupOf(e, c.members.Pods(name))
	old := c.groups[name]
	if old == nil {
		c.send(name, func(done func(runtime.Object, error)) { c.s.Cluster.Create(want, done) })
		return
	}
	if old.Of(e) && slices.Equal(old.GroupMembers, want.GroupMembers) {
		delete(c.backoff, name)
		return
	}
	next := old.DeepCopy()
	next.OwnerReferences = want.OwnerReferences
	next.GroupMembers = want.GroupMembers
	c.send(name, func(done func(runtime.Object, error)) { c.s.Cluster.Update(next, done) })
}

// groupOf returns the group of an Egress as it should be.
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

// send writes, one at a time for each group. The answer is what the group is now, until the watch tells more.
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
			// The watch tells what is there now; if it does not, the next try does. A late answer may have brought back
			// a group that is deleted.
			if apierrors.IsNotFound(err) {
				delete(c.groups, name)
			}
			c.retryLater(name, err)
			return
		default:
			c.s.Log.Error(err, "Writing an EgressGroup failed", "egress", name)
			c.s.Cluster.Record(boundary.Ref{Kind: "Egress", Name: name}, "Warning", "GroupNotWritten",
				"Pods that are new wait for the Egress: "+err.Error())
			c.retryLater(name, err)
			return
		}
		c.dirty[name] = true
		c.turns.Wake()
	})
}

// isNewer reports whether a is a later version than b, which may be nil.
func isNewer(a, b *v1beta1.EgressGroup) bool {
	return b == nil || a.UID != b.UID || len(a.ResourceVersion) > len(b.ResourceVersion) ||
		(len(a.ResourceVersion) == len(b.ResourceVersion) && a.ResourceVersion > b.ResourceVersion)
}

// retryLater tries again after a while.
func (c *Controller) retryLater(name string, err error) {
	d := boundary.Backoff(c.backoff[name], err)
	c.backoff[name] = d
	c.s.Clock.AfterFunc(d, boundary.Work, func() {
		c.dirty[name] = true
		c.turns.Wake()
	})
}
