package pools

import (
	"slices"
	"strconv"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// fakeAPI is a fake API server that answers every write with err. It is also the clock.
type fakeAPI struct {
	boundary.Cluster
	err    error
	writes int
	events []string
	posted []func()
	timers []func()
}

func (a *fakeAPI) write(o runtime.Object, done func(runtime.Object, error)) {
	a.writes++
	if err := a.err; err != nil {
		a.posted = append(a.posted, func() { done(nil, err) })
		return
	}
	if m, ok := o.(metav1.Object); ok {
		m.SetResourceVersion(strconv.Itoa(100 * a.writes))
	}
	a.posted = append(a.posted, func() { done(o, nil) })
}

func (a *fakeAPI) Update(o runtime.Object, done func(runtime.Object, error))       { a.write(o, done) }
func (a *fakeAPI) UpdateStatus(o runtime.Object, done func(runtime.Object, error)) { a.write(o, done) }
func (a *fakeAPI) Record(_ boundary.Ref, _, _, message string) {
	a.events = append(a.events, message)
}
func (a *fakeAPI) Now() time.Time { return time.Time{} }
func (a *fakeAPI) Stop()          {}

func (a *fakeAPI) AfterFunc(_ time.Duration, _ boundary.TimerClass, f func()) boundary.Timer {
	a.timers = append(a.timers, f)
	return a
}

// run runs all posted functions, and then fires the pending timers.
func (a *fakeAPI) run(t *testing.T) {
	t.Helper()
	for n := 0; len(a.posted) > 0; n++ {
		if n > 100 {
			t.Fatal("the controller does not come to rest")
		}
		f := a.posted[0]
		a.posted = a.posted[1:]
		f()
	}
	due := a.timers
	a.timers = nil
	for _, f := range due {
		f()
	}
}

func (a *fakeAPI) expectEvents(t *testing.T, n int) {
	t.Helper()
	if len(a.events) != n {
		t.Fatalf("%d Events, want %d: %q", len(a.events), n, a.events)
	}
}

// The API server repeatedly rejects the writes to an Egress. The controller records one Event, and another for a
// rejection that follows a successful write. This is true whether the condition reports success or failure.
func TestRejectionIsReportedOnce(t *testing.T) {
	refusal := apierrors.NewInvalid(schema.GroupKind{Group: "crd.antrea.io", Kind: "Egress"}, "e", nil)
	for name, c := range map[string]struct {
		spec    v1beta1.EgressSpec
		reports int // Events of the condition itself
	}{
		"well":  {v1beta1.EgressSpec{ExternalIPPool: "pool", EgressIP: "172.18.0.50"}, 0},
		"wrong": {v1beta1.EgressSpec{ExternalIPPool: "pool", EgressIP: "172.18.0.99"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			a := &fakeAPI{err: refusal}
			post := func(f func()) { a.posted = append(a.posted, f) }
			ctl := New(Seams{Cluster: a, Clock: a, Post: post, Log: klog.Background()})
			ranges := []v1beta1.IPRange{{Start: "172.18.0.50", End: "172.18.0.59"}}
			pool := &v1beta1.ExternalIPPool{
				ObjectMeta: metav1.ObjectMeta{Name: "pool"},
				Spec:       v1beta1.ExternalIPPoolSpec{IPRanges: ranges},
			}
			ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindExternalIPPool, Key: "pool", Object: pool})
			seen := func(version string) {
				ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: "e", Object: &v1beta1.Egress{
					ObjectMeta: metav1.ObjectMeta{Name: "e", ResourceVersion: version}, Spec: c.spec,
				}})
			}
			seen("1")
			ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindEgress})
			ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindExternalIPPool})
			ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindService})
			ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindNode})
			before := 0
			for range 5 {
				a.run(t)
				if a.writes == before {
					t.Fatal("what was refused was not tried again")
				}
				before = a.writes
			}
			a.expectEvents(t, 1+c.reports)
			a.err = nil
			a.run(t)
			a.run(t)
			a.expectEvents(t, 1+c.reports)
			// Another writer removes the condition, and the write is rejected again.
			a.err = refusal
			seen("9000")
			a.run(t)
			a.run(t)
			a.expectEvents(t, 2+c.reports)
		})
	}
}

// An Egress requests addresses from three pools, and the second pool is full. It gets the other two addresses, and the
// condition reports the missing one. Once the pool grows, it gets the second address and keeps the others.
func TestSeveralPools(t *testing.T) {
	a := &fakeAPI{}
	post := func(f func()) { a.posted = append(a.posted, f) }
	ctl := New(Seams{Cluster: a, Clock: a, Post: post, Log: klog.Background()})
	pool := func(name string, ranges ...v1beta1.IPRange) {
		ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindExternalIPPool, Key: name, Object: &v1beta1.ExternalIPPool{
			ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: v1beta1.ExternalIPPoolSpec{IPRanges: ranges},
		}})
	}
	pool("a", v1beta1.IPRange{Start: "172.18.0.50", End: "172.18.0.59"})
	pool("six", v1beta1.IPRange{Start: "fd00::5", End: "fd00::9"})
	pool("full", v1beta1.IPRange{Start: "172.18.1.1", End: "172.18.1.1"})
	egress := func(name string, pools ...string) {
		ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: name, Object: &v1beta1.Egress{
			ObjectMeta: metav1.ObjectMeta{Name: name, ResourceVersion: "1"},
			Spec:       v1beta1.EgressSpec{ExternalIPPools: pools},
		}})
	}
	egress("a-first", "full")
	egress("e", "a", "full", "six")
	ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindEgress})
	ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindExternalIPPool})
	ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindService})
	ctl.Handle(boundary.SyncedEvent{Kind: boundary.KindNode})
	check := func(ips []string, message string) {
		t.Helper()
		a.run(t)
		e := ctl.egress("e")
		if c := condition(e); !slices.Equal(e.Spec.EgressIPs, ips) || c.Message != message {
			t.Errorf("addresses %q, condition %q; want %q, %q", e.Spec.EgressIPs, c.Message, ips, message)
		}
	}
	check([]string{"172.18.0.50", "", "fd00::5"}, "pool full has no free address")
	pool("full", v1beta1.IPRange{Start: "172.18.1.1", End: "172.18.1.2"})
	check([]string{"172.18.0.50", "172.18.1.2", "fd00::5"}, "address 172.18.0.50 of pool a and address 172.18.1.2 of "+
		"pool full and address fd00::5 of pool six")
}

// withPool returns a synced controller that knows only one pool.
func withPool(start, end string) (*fakeAPI, *Controller) {
	a := &fakeAPI{}
	post := func(f func()) { a.posted = append(a.posted, f) }
	ctl := New(Seams{Cluster: a, Clock: a, Post: post, Log: klog.Background()})
	ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindExternalIPPool, Key: "pool", Object: &v1beta1.ExternalIPPool{
		ObjectMeta: metav1.ObjectMeta{Name: "pool"},
		Spec:       v1beta1.ExternalIPPoolSpec{IPRanges: []v1beta1.IPRange{{Start: start, End: end}}},
	}})
	for _, kind := range []string{
		boundary.KindEgress, boundary.KindExternalIPPool, boundary.KindService, boundary.KindNode,
	} {
		ctl.Handle(boundary.SyncedEvent{Kind: kind})
	}
	return a, ctl
}

// firstWrite runs posted functions until the first write is issued. Its response is not delivered yet.
func (a *fakeAPI) firstWrite() {
	for a.writes == 0 {
		f := a.posted[0]
		a.posted = a.posted[1:]
		f()
	}
}

// An Egress is created while the address of another Egress is being written. It sorts first, because both were created
// in the same second and the names decide. It still gets a different address.
func TestAddressBeingWrittenIsNotReused(t *testing.T) {
	a, ctl := withPool("172.18.0.50", "172.18.0.59")
	egress := func(name string) {
		ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: name, Object: &v1beta1.Egress{
			ObjectMeta: metav1.ObjectMeta{Name: name, ResourceVersion: "1"},
			Spec:       v1beta1.EgressSpec{ExternalIPPool: "pool"},
		}})
	}
	egress("young")
	a.firstWrite()
	answers := a.posted
	a.posted = nil
	egress("next")
	a.posted = append(a.posted, answers...)
	a.run(t)
	young := ctl.egress("young")
	next := ctl.egress("next")
	if young.Spec.EgressIP != "172.18.0.50" || next.Spec.EgressIP != "172.18.0.51" || !isAllocated(young) ||
		!isAllocated(next) {
		t.Errorf("the addresses are %q and %q, given %t and %t", young.Spec.EgressIP, next.Spec.EgressIP,
			isAllocated(young), isAllocated(next))
	}
}

// A Service gets a ClusterIP that is just being written to an Egress. The Egress loses the address, as it would after
// the write.
func TestServiceTakesAddressBeingWritten(t *testing.T) {
	a, ctl := withPool("10.96.0.1", "10.96.0.1")
	ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindEgress, Key: "e", Object: &v1beta1.Egress{
		ObjectMeta: metav1.ObjectMeta{Name: "e", ResourceVersion: "1"},
		Spec:       v1beta1.EgressSpec{ExternalIPPool: "pool"},
	}})
	a.firstWrite()
	answers := a.posted
	a.posted = nil
	ctl.Handle(boundary.ObjectEvent{Kind: boundary.KindService, Key: "default/web", Object: &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
		Spec:       corev1.ServiceSpec{ClusterIPs: []string{"10.96.0.1"}},
	}})
	a.posted = append(a.posted, answers...)
	a.run(t)
	want := "pool pool has no free address: 10.96.0.1 is the ClusterIP of Service default/web"
	if e := ctl.egress("e"); e.Spec.EgressIP != "" || condition(e).Message != want {
		t.Errorf("address %q, condition %q; want none, %q", e.Spec.EgressIP, condition(e).Message, want)
	}
}
