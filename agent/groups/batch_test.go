package groups

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/sim/schedule"
)

// testCluster runs a Controller in virtual time, with one Egress for the Pods with app=web. It accepts every write at
// once, and sends it back as a watch event.
type testCluster struct {
	boundary.Cluster
	tb            testing.TB
	queue         *schedule.Queue
	controller    *Controller
	group         *v1beta1.EgressGroup
	writes, bytes int
}

func newTestCluster(tb testing.TB) *testCluster {
	c := &testCluster{tb: tb, queue: schedule.NewQueue(time.Unix(0, 0), rand.New(rand.NewPCG(1, 1)))}
	c.controller = New(Seams{Cluster: c, Clock: c, Post: c.post})
	egress := &v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "web", UID: "1"}}
	egress.Spec.AppliedTo.PodSelector = &metav1.LabelSelector{MatchLabels: map[string]string{"app": "web"}}
	c.controller.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: "web", Object: egress})
	for _, kind := range Kinds {
		c.controller.Handle(boundary.SyncedEvent{Kind: kind})
	}
	return c
}

func (c *testCluster) post(f func()) { c.queue.Post("controller", "event", f) }

func (c *testCluster) Now() time.Time { return c.queue.Now() }

func (c *testCluster) AfterFunc(d time.Duration, class boundary.TimerClass, f func()) boundary.Timer {
	return c.queue.After(d, class, "controller", "timer", f)
}

func (c *testCluster) Create(o runtime.Object, done func(runtime.Object, error)) { c.Update(o, done) }

func (c *testCluster) Update(o runtime.Object, done func(runtime.Object, error)) {
	c.writes++
	c.group = o.(*v1beta1.EgressGroup)
	c.group.ResourceVersion = strconv.Itoa(c.writes)
	text, _ := json.Marshal(o)
	c.bytes += len(text)
	c.post(func() {
		done(o, nil)
		c.controller.Handle(boundary.ObjectEvent{Kind: boundary.KindEgressGroup, Key: "web", Object: o})
	})
}

func (c *testCluster) advance(d time.Duration) {
	if err := c.queue.Advance(d); err != nil {
		c.tb.Fatal(err)
	}
}

func (c *testCluster) setPod(name, ownerKind, app, ip string) {
	pod := &corev1.Pod{Spec: corev1.PodSpec{NodeName: "n1"}, Status: corev1.PodStatus{PodIP: ip}}
	pod.Labels = map[string]string{"app": app}
	owner := metav1.NewControllerRef(pod, corev1.SchemeGroupVersion.WithKind(ownerKind))
	pod.OwnerReferences = []metav1.OwnerReference{*owner}
	c.controller.Handle(boundary.ObjectEvent{Kind: boundary.KindPod, Key: "shop/" + name, Object: pod})
}

func (c *testCluster) deletePod(name string) {
	c.controller.Handle(boundary.ObjectEvent{Kind: boundary.KindPod, Key: "shop/" + name})
}

func TestWhichChangesWait(t *testing.T) {
	c := newTestCluster(t)
	for i := range 500 {
		c.setPod(fmt.Sprint("old", i), "ReplicaSet", "web", "10.0.0.1")
	}
	c.setPod("db-0", "StatefulSet", "web", "10.0.0.2")
	c.advance(time.Second)
	expect := func(what, pod string, want bool) {
		t.Helper()
		c.advance(time.Microsecond)
		if got := c.group.Has("shop", pod); got != want {
			t.Errorf("%s: the group has %s: %t, want %t", what, pod, got, want)
		}
	}
	c.deletePod("old0")
	expect("a single deletion", "old0", false)
	c.setPod("a", "ReplicaSet", "web", "")
	expect("a single new Pod, just after a write", "a", true)
	c.setPod("b", "ReplicaSet", "web", "")
	expect("a second new Pod", "b", false)
	c.setPod("b", "ReplicaSet", "web", "10.0.0.3")
	expect("a waiting Pod starts", "b", true)
	c.setPod("old1", "ReplicaSet", "other", "10.0.0.1")
	expect("a Pod loses the label", "old1", false)
	c.setPod("old1", "ReplicaSet", "web", "10.0.0.1")
	expect("a Pod gets the label", "old1", true)
	c.deletePod("db-0")
	expect("a Pod whose name will return", "db-0", false)
	c.deletePod("old2")
	expect("a second deletion", "old2", true)
	c.setPod("old2", "ReplicaSet", "other", "")
	expect("another Pod takes the name", "old2", false)

	c.setPod("c", "ReplicaSet", "web", "")
	c.controller.Handle(boundary.ObjectEvent{Kind: boundary.KindEgressGroup, Key: "web", Object: c.group})
	expect("the watch reports the last write", "c", false)
	if c.controller.Idle() {
		t.Error("the controller is idle while a change waits")
	}
	c.advance(maxPause)
	expect("the pause ends", "c", true)
	if !c.controller.Idle() || len(c.controller.waitingIn) > 0 {
		t.Errorf("work is left: %v, %v", c.controller.Writing(), c.controller.waitingIn)
	}
}

// scaleUp schedules 1,000 Pods at the given interval. Each gets its address a second later.
func scaleUp(tb testing.TB, interval time.Duration) *testCluster {
	c := newTestCluster(tb)
	for i := range 1000 {
		name := fmt.Sprintf("web-6d4cf56db6-%05d", i)
		c.setPod(name, "ReplicaSet", "web", "")
		c.AfterFunc(time.Second, boundary.Work, func() {
			if !c.group.Has("shop", name) {
				tb.Errorf("%s starts before it is in the group", name)
			}
			c.setPod(name, "ReplicaSet", "web", "10.0.0.1")
		})
		c.advance(interval)
	}
	c.advance(time.Second)
	return c
}

func TestScaleUpIsBatched(t *testing.T) {
	if writes := scaleUp(t, 20*time.Millisecond).writes; writes > 100 {
		t.Errorf("1,000 Pods took %d writes, want at most 100", writes)
	}
}

// BenchmarkGroupBytes counts the JSON that each agent receives while 50 Pods a second join a group. In the baseline,
// the Pods are so far apart that each has a write of its own.
func BenchmarkGroupBytes(b *testing.B) {
	var batched, single *testCluster
	for b.Loop() {
		batched = scaleUp(b, 20*time.Millisecond)
		single = scaleUp(b, time.Second)
	}
	b.ReportMetric(float64(batched.writes), "writes")
	b.ReportMetric(float64(batched.bytes), "bytes")
	b.ReportMetric(float64(single.bytes), "baseline-bytes")
	b.ReportMetric(float64(batched.bytes)/float64(single.bytes), "ratio")
}
