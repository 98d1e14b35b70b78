package groups

import (
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// Each write sends the whole group to every agent, so the pause between two batches grows with the group. maxPause is
// about the least time in which a kubelet starts a scheduled Pod.
const (
	pausePerMember = 2 * time.Millisecond
	maxPause       = 500 * time.Millisecond
)

// cause is the reason why a Pod joins or leaves a group. It decides whether the write may wait for further changes.
type cause int

const (
	// urgent is any change whose delay could give a Pod the wrong source address, such as a new label.
	urgent cause = iota
	// podScheduled is a new Pod without an address. Should the Pod start before the write, its agent drops its traffic.
	podScheduled
	// podEnded is a deleted or finished Pod with a random name. Groups list Pods by name, so the end of any other Pod
	// is urgent: its successor would inherit the Egress.
	podEnded
	causeCount
)

// batch holds the changes of one group that wait for a write. The first change of each cause is written at once, and
// only those that follow within the pause wait.
type batch struct {
	lastWrite [causeCount]time.Time
	waiting   map[string]cause // by the Pod's namespace/name
	timer     boundary.Timer   // nil unless a change waits
}

// hasRandomName reports whether the Pod's controller gives each of its Pods a new name.
func hasRandomName(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOfNoCopy(pod)
	return owner != nil && slices.Contains([]string{"ReplicaSet", "DaemonSet", "Job"}, owner.Kind)
}

// setPod updates the groups of the Pod with the given key. pod is nil if no Egress can select it.
func (c *Controller) setPod(key string, pod *corev1.Pod) {
	hadRandomName, existed := c.randomNames[key]
	if pod == nil {
		delete(c.randomNames, key)
	} else {
		c.randomNames[key] = hasRandomName(pod)
	}
	if pod != nil && (!existed || pod.Status.PodIP != "") {
		// The name is in use again, or the Pod has started.
		for _, name := range slices.Clone(c.waitingIn[key]) {
			c.flush(name)
		}
	}
	switch {
	case pod == nil && hadRandomName:
		c.cause = podEnded
	case pod != nil && !existed && pod.Status.PodIP == "":
		c.cause = podScheduled
	}
	c.members.SetPod(key, pod)
	c.cause = urgent
	c.startTimers()
}

// memberChanged is called when a Pod joins or leaves the named group because of c.cause. It marks the group as dirty,
// or lets the change wait.
func (c *Controller) memberChanged(name, pod string, _ bool) {
	group := c.groups[name]
	if c.cause == urgent || group == nil || !c.Ready() {
		c.flush(name)
		return
	}
	b := c.batches[name]
	if b == nil {
		b = &batch{waiting: map[string]cause{}}
		c.batches[name] = b
	}
	now := c.s.Clock.Now()
	pause := pauseOf(group)
	elapsed := now.Sub(b.lastWrite[c.cause])
	if elapsed < 0 || elapsed >= pause {
		b.lastWrite[c.cause] = now
		c.flush(name)
		return
	}
	b.waiting[pod] = c.cause
	c.waitingIn[pod] = append(c.waitingIn[pod], name)
	if b.timer == nil {
		c.untimed[name] = pause - elapsed
	}
}

func pauseOf(g *v1beta1.EgressGroup) time.Duration {
	return min(time.Duration(len(g.GroupMembers))*pausePerMember, maxPause)
}

// startTimers starts the timers of the batches in c.untimed. memberChanged cannot do that, because it is called in no
// fixed order.
func (c *Controller) startTimers() {
	for _, name := range slices.Sorted(maps.Keys(c.untimed)) {
		c.batches[name].timer = c.s.Clock.AfterFunc(c.untimed[name], boundary.Work, func() {
			c.flush(name)
			c.turns.Wake()
		})
	}
	clear(c.untimed)
}

// flush ends the wait of all changes to the named group, and marks the group as dirty.
func (c *Controller) flush(name string) {
	c.dirty[name] = true
	b := c.batches[name]
	if b == nil || b.timer == nil {
		return
	}
	b.timer.Stop()
	b.timer = nil
	now := c.s.Clock.Now()
	//determinism:ignore each Pod is handled by itself
	for pod, why := range b.waiting {
		b.lastWrite[why] = now
		c.waitingIn[pod] = slices.DeleteFunc(c.waitingIn[pod], func(group string) bool { return group == name })
		if len(c.waitingIn[pod]) == 0 {
			delete(c.waitingIn, pod)
		}
	}
	clear(b.waiting)
}

// withoutWaiting returns the members of the group g, except those whose change waits in the batch. b may be nil.
func (b *batch) withoutWaiting(g *v1beta1.EgressGroup) []v1beta1.GroupMember {
	if b == nil || len(b.waiting) == 0 {
		return g.GroupMembers
	}
	return slices.DeleteFunc(slices.Clone(g.GroupMembers), func(m v1beta1.GroupMember) bool {
		_, waits := b.waiting[m.Pod.Namespace+"/"+m.Pod.Name]
		return waits
	})
}
