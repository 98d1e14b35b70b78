//go:build linux

package daemon_test

import (
	"context"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/watch"

	"towtank/agent"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/boundary"
	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/ovs"
	"towtank/sim/kube"
)

const benchServiceCIDRs = "serviceCIDRs: [10.96.0.0/16]"

// newBenchNode is like newNode, but the agent has the default settings.
func newBenchNode(b *testing.B, name string) *realNode {
	node := newNode(b, name)
	settings, err := settings.Read(node.file(b, "settings.yaml", benchServiceCIDRs))
	if err != nil {
		b.Fatal(err)
	}
	node.options.Settings = settings
	return node
}

// bundleRecorder wraps the agent's switch, and records each OpenFlow bundle that it commits.
type bundleRecorder struct {
	datapath.Switch
	done     chan []datapath.Op
	mu       sync.Mutex
	last     time.Time // when the last bundle was committed
	received time.Time // when the agent received the last measured watch event
	ops      int
}

func (b *bundleRecorder) Apply(stage datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	b.Switch.Apply(stage, ops, func(r []datapath.OpResult) {
		if stage == datapath.StageBundle {
			b.mu.Lock()
			b.last = time.Now()
			b.ops += len(ops)
			b.mu.Unlock()
			select {
			case b.done <- ops:
			default: // the benchmark is not waiting
			}
		}
		done(r)
	})
}

func (b *bundleRecorder) wrap(
	_ context.Context, _ *shell.Queue, s agent.Seams, handle func(any),
) (agent.Seams, func(any)) {
	b.Switch = s.Switch
	s.Switch = b
	return s, func(ev any) {
		if o, ok := ev.(boundary.ObjectEvent); ok && o.Kind == boundary.KindEndpointSlice {
			b.mu.Lock()
			b.received = time.Now()
			b.mu.Unlock()
		}
		handle(ev)
	}
}

// benchServices and benchEndpoints are the size of the cluster.
const (
	benchServices  = 10000
	benchEndpoints = 2
)

func benchSlice(i, endpoints int) *discoveryv1.EndpointSlice {
	name := fmt.Sprintf("s%05d", i)
	s := &discoveryv1.EndpointSlice{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: "default", Name: name + "-x", Labels: map[string]string{discoveryv1.LabelServiceName: name},
		},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports: []discoveryv1.EndpointPort{
			{Name: new(""), Port: new(int32(8080)), Protocol: new(corev1.ProtocolTCP)},
		},
	}
	for e := range endpoints {
		k := i*4 + e
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{
			Addresses:  []string{fmt.Sprintf("10.%d.%d.%d", 100+k>>16, k>>8&0xff, k&0xff)},
			Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
			NodeName:   new("n2"),
		})
	}
	return s
}

// BenchmarkServiceUpdate measures how long a change of an EndpointSlice takes to be committed in a real Open vSwitch
// with 10,000 Services of 2 endpoints. It reports:
//
//   - written: from the update at the API server, during an audit.
//   - heard: from when the agent receives the watch event, during an audit. This excludes the API server and client-go.
//   - calm: like heard, but without an audit.
//   - floor: the same bundle from an otherwise idle client, without an audit. That client first undoes the change and
//     then repeats it.
//   - cold: from the start of the agent until the last Service is in OVS.
//
// Run it with -benchtime 200x, because it waits for the agent's rate limit between changes.
func BenchmarkServiceUpdate(b *testing.B) {
	node := newBenchNode(b, "bench")
	createServices(b, node)
	watched := &bundleRecorder{done: make(chan []datapath.Op, 1)}
	audits := newAuditTrigger(node, watched.wrap)
	began := time.Now()
	defer start(b, node.options)()
	cold := watched.awaitIdle(b).Sub(began)
	bare, err := ovs.Connect(context.Background(), ovs.Config{
		Bridge: node.options.Bridge, Database: node.options.Database, OpenFlow: node.options.OpenFlow,
		Control: node.options.Control, Post: func(f func()) { f() },
	})
	if err != nil {
		b.Fatal(err)
	}
	defer bare.Close()
	admin, _ := clients(b, node.api.RESTConfig("admin", node.url))
	began = time.Now()
	audits.begin()
	length := audits.end(b).Sub(began)

	var written, heard, calm, floor []time.Duration
	for changes := 0; b.Loop(); {
		time.Sleep(1100 * time.Millisecond) // see below
		done, _ := watched.change(b, admin, benchSlice(777, benchEndpoints+1-changes%2))
		changes++
		calm = append(calm, done.Sub(watched.received))
		// The golden ratio spreads the changes evenly over the phases of an audit.
		_, phase := math.Modf(float64(len(heard)) * math.Phi)
		for delay := time.Duration(phase * float64(length)); ; delay /= 2 {
			// The agent lets a second pass between changes of Services: one is measured, not a queue of them.
			time.Sleep(1100 * time.Millisecond)
			audits.begin()
			time.Sleep(delay) // the change meets that phase of the audit
			began := time.Now()
			done, ops := watched.change(b, admin, benchSlice(777, benchEndpoints+1-changes%2))
			changes++
			if audits.end(b).After(watched.received) {
				written, heard = append(written, done.Sub(began)), append(heard, done.Sub(watched.received))
				floor = append(floor, commit(b, bare, inverse(ops)), commit(b, bare, ops))
				break
			}
			if delay == 0 {
				b.Fatal("an audit ends before the agent hears of a change")
			}
		}
	}
	for _, d := range [][]time.Duration{written, heard, calm, floor} {
		slices.Sort(d)
	}
	at := func(d []time.Duration, percent int) float64 {
		return float64(d[min(len(d)*percent/100, len(d)-1)].Microseconds())
	}
	b.ReportMetric(cold.Seconds(), "cold-s")
	b.ReportMetric(length.Seconds(), "audit-s")
	b.ReportMetric(at(written, 50), "written-µs-median")
	b.ReportMetric(at(written, 99), "written-µs-p99")
	b.ReportMetric(at(heard, 50), "heard-µs-median")
	b.ReportMetric(at(heard, 99), "heard-µs-p99")
	b.ReportMetric(at(calm, 99), "calm-µs-p99")
	b.ReportMetric(at(calm, 99)/at(floor, 99), "calm/floor-p99")
	b.ReportMetric(at(floor, 50), "floor-µs-median")
	b.ReportMetric(at(floor, 99), "floor-µs-p99")
	b.ReportMetric(at(heard, 50)/at(floor, 50), "heard/floor-median")
	b.ReportMetric(at(heard, 99)/at(floor, 99), "heard/floor-p99")
	b.ReportMetric(at(written, 50)/at(floor, 50), "written/floor-median")
	b.ReportMetric(at(written, 99)/at(floor, 99), "written/floor-p99")
}

// awaitIdle waits until every Service is in OVS and no bundle was committed for 3 s. It returns the time of the last
// commit.
func (b *bundleRecorder) awaitIdle(tb testing.TB) time.Time {
	var last time.Time
	gomega.NewWithT(tb).Eventually(func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		last = b.last
		return b.ops > benchServices*(benchEndpoints+2) && time.Since(last) > 3*time.Second
	}, "5m", "100ms").Should(gomega.BeTrue(), "all Services are in OVS")
	return last
}

// change writes an EndpointSlice, and returns when OVS had committed the bundle for it.
func (b *bundleRecorder) change(
	tb testing.TB, admin kubernetes.Interface, s *discoveryv1.EndpointSlice,
) (time.Time, []datapath.Op) {
	select {
	case <-b.done: // discard an earlier bundle
	default:
	}
	client := admin.DiscoveryV1().EndpointSlices(s.Namespace)
	if _, err := client.Update(tb.Context(), s, metav1.UpdateOptions{}); err != nil {
		tb.Fatal(err)
	}
	select {
	case ops := <-b.done:
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.last, ops
	case <-time.After(10 * time.Second):
		tb.Fatal("no bundle after 10 s")
		return time.Time{}, nil
	}
}

// commit sends ops to sw as one bundle, and returns how long that took.
func commit(tb testing.TB, sw *ovs.Switch, ops []datapath.Op) time.Duration {
	done := make(chan []datapath.OpResult, 1)
	began := time.Now()
	sw.Apply(datapath.StageBundle, ops, func(r []datapath.OpResult) { done <- r })
	r := <-done
	took := time.Since(began)
	for i := range r {
		if r[i].Outcome != datapath.Done {
			tb.Fatalf("%s: %v", ops[i], r[i].Err)
		}
	}
	return took
}

// inverse returns the ops that undo ops.
func inverse(ops []datapath.Op) []datapath.Op {
	out := make([]datapath.Op, len(ops))
	for i, op := range ops {
		out[i] = datapath.Op{Old: op.New, New: op.Old}
	}
	return out
}

// createServices makes the Services and their EndpointSlices.
func createServices(tb testing.TB, node *realNode) {
	node.api.Do(func(c *kube.Cluster) {
		for i := range benchServices {
			svc := &corev1.Service{
				ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprintf("s%05d", i)},
				Spec: corev1.ServiceSpec{
					Ports: []corev1.ServicePort{{Port: 80, TargetPort: intstr.FromInt32(8080)}},
				},
			}
			for _, o := range []runtime.Object{svc, benchSlice(i, benchEndpoints)} {
				if _, err := c.Create(o); err != nil {
					tb.Fatal(err)
				}
			}
		}
	})
}

// readServices watches all Services and EndpointSlices once, so that the API server has already encoded them. In a real
// cluster, that work happens on another machine.
func readServices(tb testing.TB, node *realNode) {
	client, _ := clients(tb, node.api.RESTConfig("reader", node.url))
	services, err := client.CoreV1().Services("").Watch(tb.Context(), metav1.ListOptions{})
	if err != nil {
		tb.Fatal(err)
	}
	slices, err := client.DiscoveryV1().EndpointSlices("").Watch(tb.Context(), metav1.ListOptions{})
	if err != nil {
		tb.Fatal(err)
	}
	for _, w := range []watch.Interface{services, slices} {
		for range benchServices {
			if _, open := <-w.ResultChan(); !open {
				tb.Fatal("a watch ended before all was told")
			}
		}
		w.Stop()
	}
}

// file writes a temporary file and returns its path.
func (node *realNode) file(tb testing.TB, name, text string) string {
	path := filepath.Join(tb.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		tb.Fatal(err)
	}
	return path
}

// serveAPI makes the API server also listen in the node's namespace, and returns the path of a kubeconfig for it.
func (node *realNode) serveAPI(tb testing.TB) string {
	var l net.Listener
	var err error
	node.do(func() { l, err = net.Listen("tcp", "127.0.0.1:0") })
	if err != nil {
		tb.Fatal(err)
	}
	go func() { _ = node.api.Serve(l) }() // ends with the server
	path := filepath.Join(tb.TempDir(), "kubeconfig")
	if err := node.api.WriteKubeconfig(path, "bench", "https://"+l.Addr().String()); err != nil {
		tb.Fatal(err)
	}
	return path
}
