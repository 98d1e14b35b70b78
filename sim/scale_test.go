package sim

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"towtank/agent/pipeline/flowcache"
)

const endpointsPerService = 10

// addServices creates n Services without selectors, and their EndpointSlices.
func addServices(tb testing.TB, w *World, n int) {
	tb.Helper()
	for i := range n {
		name := fmt.Sprintf("s%05d", i)
		svc := &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
			Spec:       corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}}},
		}
		if _, err := w.Kube.Create(svc); err != nil {
			tb.Fatal(err)
		}
		if _, err := w.Kube.Create(slice(name, i, endpointsPerService)); err != nil {
			tb.Fatal(err)
		}
	}
}

func slice(service string, i, endpoints int) *discoveryv1.EndpointSlice {
	s := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: service + "-x",
			Labels: map[string]string{discoveryv1.LabelServiceName: service}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports: []discoveryv1.EndpointPort{{Name: new(""), Port: new(int32(8080)),
			Protocol: new(corev1.ProtocolTCP)}},
	}
	for e := range endpoints {
		k := i*endpointsPerService + e
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{
			Addresses:  []string{fmt.Sprintf("10.%d.%d.%d", 100+k>>16, k>>8&0xff, k&0xff)},
			Conditions: discoveryv1.EndpointConditions{Ready: new(true)}, NodeName: new("n1"),
		})
	}
	return s
}

func scaleWorld(tb testing.TB) *World {
	tb.Helper()
	return auditedWorld(tb, 24*time.Hour) // BenchmarkAudit measures the audits
}

func auditedWorld(tb testing.TB, every time.Duration) *World {
	tb.Helper()
	options := optionsWith(func(o *Options) { o.AuditEvery = every })
	w, err := New(options)
	if err != nil {
		tb.Fatal(err)
	}
	if _, err := w.AddNode("n1"); err != nil {
		tb.Fatal(err)
	}
	mustSettle(tb, w)
	return w
}

func mustSettle(tb testing.TB, w *World) {
	tb.Helper()
	w.queue.Limit = func() int { return 10_000_000 } // there are many Services, and no Pod
	if err := w.Settle(time.Minute); err != nil {
		tb.Fatal(err)
	}
}

// scale is one case of a benchmark.
type scale struct {
	services int
	// manual leaves the endpoints outside every Pod network, so that the agent must look for a Service behind each.
	manual bool
}

var scales = []scale{{1000, false}, {2000, false}, {5000, false}, {10000, false}, {10000, true}}

func (s scale) String() string { return fmt.Sprintf("services=%d,manual=%t", s.services, s.manual) }

// load adds the Services to a world, and waits until they are served.
func (s scale) load(b *testing.B, w *World) {
	b.Helper()
	if !s.manual {
		const network = "10.100.0.0/14" // contains the addresses that slice uses
		if _, err := w.Kube.Create(&corev1.Node{
			ObjectMeta: metav1.ObjectMeta{Name: "large"},
			Spec:       corev1.NodeSpec{PodCIDR: network, PodCIDRs: []string{network}},
		}); err != nil {
			b.Fatal(err)
		}
	}
	addServices(b, w, s.services)
	mustSettle(b, w)
}

func liveBytes() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// collectLikeTowtank sets the GC percentage that cmd/towtank uses, unless GOGC is set.
func collectLikeTowtank(b *testing.B) {
	if os.Getenv("GOGC") != "" {
		return
	}
	old := debug.SetGCPercent(400)
	b.Cleanup(func() { debug.SetGCPercent(old) })
}

// BenchmarkColdLoad is the start of an agent that finds n Services with 10 endpoints each: watch, render,
// diff, one bundle, the switch.
func BenchmarkColdLoad(b *testing.B) {
	collectLikeTowtank(b)
	for _, s := range scales {
		b.Run(s.String(), func(b *testing.B) {
			w := scaleWorld(b)
			n := s.services
			before := liveBytes()
			s.load(b, w)
			live := liveBytes() - before
			empty := func() {
				w.killAgent(w.Node("n1"), "benchmark")
				w.Node("n1").sw.Restart()
				w.flows = flowcache.Cache{} // the cache would speed up only the smaller cases
				runtime.GC()
			}
			load := func() float64 {
				began := cpuSeconds()
				w.startAgent(w.Node("n1"))
				mustSettle(b, w)
				return cpuSeconds() - began
			}
			// Measure the first load separately, because it pays for page faults. It would be one of fifty rounds with
			// few Services, but one of three with many.
			empty()
			first := load()
			var cpu float64
			for b.Loop() {
				b.StopTimer()
				empty()
				b.StartTimer()
				cpu += load()
			}
			b.ReportMetric(first*1e6/float64(n), "first-cpu-µs/service")
			// Report CPU time, because elapsed time depends on the other load on the machine.
			b.ReportMetric(cpu*1e6/float64(b.N)/float64(n), "cpu-µs/service")
			b.ReportMetric(live/1e3/float64(n), "live-kB/service")
		})
	}
}

// BenchmarkOneChange is one changed EndpointSlice among n Services, from the API to the switch.
func BenchmarkOneChange(b *testing.B) {
	collectLikeTowtank(b)
	for _, s := range scales {
		b.Run(s.String(), func(b *testing.B) {
			w := scaleWorld(b)
			s.load(b, w)
			// Build the updates in advance, to measure only the API server, the agent and the switch.
			updates := [2]*discoveryv1.EndpointSlice{slice("s00500", 500, endpointsPerService-1),
				slice("s00500", 500, endpointsPerService)}
			count := 0
			runtime.GC() // do not measure the garbage of the setup
			began := cpuSeconds()
			defer func() { b.ReportMetric((cpuSeconds()-began)*1e6/float64(max(count, 1)), "cpu-µs/change") }()
			for b.Loop() {
				if _, err := w.Kube.Update(updates[count%2]); err != nil {
					b.Fatal(err)
				}
				count++
				mustSettle(b, w)
			}
		})
	}
}

// BenchmarkAudit is a minute without changes, in which the agent compares the switch with what it wants once.
func BenchmarkAudit(b *testing.B) {
	const services = 10000
	collectLikeTowtank(b)
	w := auditedWorld(b, time.Minute)
	scale{services: services}.load(b, w)
	runtime.GC()
	began := cpuSeconds()
	for b.Loop() {
		if err := w.Advance(time.Minute); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric((cpuSeconds()-began)*1e6/float64(b.N)/services, "cpu-µs/service")
}

// With 10,000 Services of 10 endpoints each, every Service gets its group, and the agent settles.
func TestTenThousandServices(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	w := scaleWorld(t)
	addServices(t, w, 10000)
	mustSettle(t, w)
	text := w.Node("n1").sw.DumpText()
	if got := strings.Count(text, "group_id="); got != 10000 {
		t.Errorf("%d groups, want 10000", got)
	}
	if left := loopOf(w.Node("n1").agent).Unsettled(); len(left) > 0 {
		t.Errorf("unsettled: %v", left[:min(len(left), 5)])
	}
}

// A starting agent installs Services in batches, so that the first are served before the last.
func TestFirstServicesOfAStart(t *testing.T) {
	const services = 1200
	w := scaleWorld(t)
	addServices(t, w, services)
	mustSettle(t, w)
	w.killAgent(w.Node("n1"), "test")
	w.Node("n1").sw.Restart()
	w.startAgent(w.Node("n1"))
	served := func() int { return strings.Count(w.Node("n1").sw.DumpText(), "group_id=") }
	if err := w.queue.Await(func() bool { return served() > 0 }, time.Minute); err != nil {
		t.Fatal(err)
	}
	if n := served(); n == services {
		t.Errorf("all %d Services are served at once", n)
	}
	mustSettle(t, w)
	if n := served(); n != services {
		t.Errorf("%d Services are served, want %d", n, services)
	}
}

// cpuSeconds returns the processor time that this process has used.
func cpuSeconds() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}
