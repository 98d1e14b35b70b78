//go:build linux

package daemon_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-logr/logr"
	"github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/record"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/cnicall"
	"towtank/agent/shell"
	"towtank/datapath"
	"towtank/datapath/ovs"
	"towtank/datapath/unixctl"
	"towtank/sim/kube"
)

// The cluster of the benchmarks has Namespaces of 100 Pods, ten of each of ten apps. Each policy of a Namespace lets
// one app reach the next on a port of its own. The first Pod of each of the first 110 Namespaces is on the node.
const (
	podsOfNamespace = 100
	podsOnNode      = 110
)

func app(i int) map[string]string { return map[string]string{"app": fmt.Sprint("a", i%10)} }

func benchPolicy(namespace string, i, port int) *networkingv1.NetworkPolicy {
	return &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: fmt.Sprint("p", i)},
		Spec: networkingv1.NetworkPolicySpec{PodSelector: metav1.LabelSelector{MatchLabels: app(i)},
			Ingress: []networkingv1.NetworkPolicyIngressRule{{
				From:  []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{MatchLabels: app(i + 1)}}},
				Ports: []networkingv1.NetworkPolicyPort{{Port: new(intstr.FromInt(port))}},
			}}},
	}
}

func (node *realNode) createPolicies(tb testing.TB, pods, policies int) {
	must := func(_ runtime.Object, err error) {
		if err != nil {
			tb.Fatal(err)
		}
	}
	namespaces := pods / podsOfNamespace
	node.api.Do(func(c *kube.Cluster) {
		for n := range namespaces {
			ns := fmt.Sprint("ns", n)
			must(nil, c.CreateNamespace(ns, nil))
			for i := range podsOfNamespace {
				pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: ns, Name: fmt.Sprint("p", i),
					Labels: app(i)},
					Spec: corev1.PodSpec{NodeName: "n2", Containers: []corev1.Container{{Name: "c", Image: "c"}}}}
				if i == 0 && n < podsOnNode {
					pod.Spec.NodeName = "n1"
				}
				must(c.Create(pod))
				if pod.Spec.NodeName == "n2" {
					ip := netip.AddrFrom4([4]byte{10, byte(100 + n>>8), byte(n), byte(i)})
					must(nil, c.SetPodIPs(ns, pod.Name, []netip.Addr{ip}))
				}
			}
			for i := range policies / namespaces {
				must(c.Create(benchPolicy(ns, i, 9000+i)))
			}
		}
	})
}

// addPods wires the Pods of the node, and returns them with their addresses.
func (node *realNode) addPods(tb testing.TB) (pods []*thread, ips []string) {
	for n := range podsOnNode {
		pod := namespace(tb, fmt.Sprint(node.name, "-", n))
		a := cnicall.Send(tb.Context(), node.options.Socket, cnicall.Request{Command: "ADD", Ifname: "eth0",
			ContainerID: fmt.Sprint("c", n), Netns: "/run/netns/" + pod.name, PodNamespace: fmt.Sprint("ns", n),
			PodName: "p0"})
		if a.Code != 0 {
			tb.Fatalf("ADD: %+v", a)
		}
		pods, ips = append(pods, pod), append(ips, a.IPs[0].Addr().String())
	}
	return pods, ips
}

// BenchmarkPolicyChange measures, on a real Open vSwitch among 30,000 Pods and policies, the time from when the agent
// receives a peer's new label, or a policy's new port, until the switch has committed the bundle. The floor is the same
// bundle from an otherwise idle client. Then it counts the megaflows of 50 established connections, with and without
// the policies. Run it with -benchtime 200x.
func BenchmarkPolicyChange(b *testing.B) {
	node := newBenchNode(b, "policies")
	node.createPolicies(b, 30000, 30000)
	node.withPolicies("enforce")
	watched := &bundleRecorder{done: make(chan []datapath.Op, 1)}
	node.options.Wrap = func(ctx context.Context, q *shell.Queue, s agent.Seams, h func(any)) (agent.Seams, func(any)) {
		s, _ = watched.wrap(ctx, q, s, h)
		return s, func(ev any) {
			if _, is := ev.(boundary.ObjectEvent); is {
				watched.mu.Lock()
				watched.received = time.Now()
				watched.mu.Unlock()
			}
			h(ev)
		}
	}
	stop := start(b, node.options)
	pods, ips := node.addPods(b)
	settled(b, node.options.StatusSocket, node.api)
	bare, err := ovs.Connect(context.Background(),
		ovs.Config{Bridge: node.options.Bridge, Database: node.options.Database,
			OpenFlow: node.options.OpenFlow, Control: node.options.Control, Post: func(f func()) { f() }})
	if err != nil {
		b.Fatal(err)
	}
	defer bare.Close()

	took := map[string][]time.Duration{}
	measure := func(what string, write func(*kube.Cluster) error) {
		time.Sleep(20 * time.Millisecond) // one change is measured, not the switch's work after the last
		select {
		case <-watched.done:
		default:
		}
		node.api.Do(func(c *kube.Cluster) { err = write(c) })
		if err != nil {
			b.Fatal(err)
		}
		ops := <-watched.done
		watched.mu.Lock()
		took[what] = append(took[what], watched.last.Sub(watched.received))
		watched.mu.Unlock()
		commit(b, bare, inverse(ops))
		time.Sleep(20 * time.Millisecond) // the floor finds the switch as idle as the agent did
		took[what+"-floor"] = append(took[what+"-floor"], commit(b, bare, ops))
	}
	for i := 0; b.Loop(); i++ {
		measure("label", func(c *kube.Cluster) error {
			return c.ChangeLabels(kube.KindPod, "ns7", "p1", app(2-i%2), nil)
		})
		measure("policy", func(c *kube.Cluster) error {
			_, err := c.Update(benchPolicy("ns7", 0, 7000+i))
			return err
		})
	}
	for _, what := range []string{"label", "policy"} {
		for name, percent := range map[string]int{"median": 50, "p99": 99} {
			at := func(d []time.Duration) float64 {
				slices.Sort(d)
				return float64(d[len(d)*percent/100].Microseconds())
			}
			b.ReportMetric(at(took[what]), what+"-µs-"+name)
			b.ReportMetric(at(took[what+"-floor"]), what+"-floor-µs-"+name)
			b.ReportMetric(at(took[what])/at(took[what+"-floor"]), what+"/floor-"+name)
		}
	}

	var open []net.Conn
	for n := range 50 {
		node.apply(b, fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy,
 metadata: {name: open, namespace: ns%d},
 spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.10.1.0/24}}], ports: [{port: 8080}]}]}}`, n))
		pods[n].serve(b, ":8080", "pod")
		open = append(open, pods[n+50].eventually(b, ips[n]+":8080", "pod "+ips[n+50]))
		defer open[n].Close()
	}
	with := node.megaflows(b, open)
	stop()
	node.withPolicies("off")
	node.options.Recorder, node.options.Log = &record.FakeRecorder{}, logr.Discard()
	start(b, node.options)
	settled(b, node.options.StatusSocket, node.api)
	b.ReportMetric(with, "megaflows")
	b.ReportMetric(with/node.megaflows(b, open), "megaflows/without")
}

// megaflows purges the datapath's flow cache, sends data on each connection in open, and returns the number of cached
// IPv4 flows.
func (node *realNode) megaflows(tb testing.TB, open []net.Conn) float64 {
	c, err := unixctl.Dial(node.options.Control)
	if err != nil {
		tb.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Call("revalidator/purge"); err != nil {
		tb.Fatal(err)
	}
	for _, conn := range open {
		echo(tb, conn, "again")
	}
	text, err := c.Call("dpctl/dump-flows")
	if err != nil {
		tb.Fatal(err)
	}
	return float64(strings.Count(text, "eth_type(0x0800)"))
}

// BenchmarkPolicyColdStart starts the program TOWTANK_AGENT on a node with 110 Pods and an empty switch. It measures
// the time until the policies are enforced, and the peak memory. The floor is a client that only receives the same
// objects. The two take turns, and the results are medians.
func BenchmarkPolicyColdStart(b *testing.B) {
	program := os.Getenv("TOWTANK_AGENT")
	if program == "" {
		b.Skip("TOWTANK_AGENT does not say which program to measure")
	}
	for _, size := range [][2]int{{30000, 30000}, {100000, 75000}} {
		b.Run(fmt.Sprintf("pods=%d", size[0]), func(b *testing.B) {
			node := newBenchNode(b, "cold")
			node.withPolicies("off")
			node.options.Recorder, node.options.Log = &record.FakeRecorder{}, logr.Discard()
			node.createPolicies(b, size[0], size[1])
			stop := start(b, node.options)
			node.addPods(b)
			stop()
			node.receive(b, size[0], size[1]) // warms the API server's cache of encoded objects
			kubeconfig := node.serveAPI(b)
			results := map[string][]float64{} // by unit
			for b.Loop() {
				debug.FreeOSMemory()
				results["floor-s"] = append(results["floor-s"], node.receive(b, size[0], size[1]).Seconds())
				node.run(b, "ovs-ofctl", "-O", "OpenFlow15", "del-flows", node.options.OpenFlow)
				o := node.options
				c := exec.Command(program, "--node", "n1", "--kubeconfig", kubeconfig, "--settings",
					node.file(b, "settings.yaml", "networkPolicy: enforce"), "--ovs-run-dir", filepath.Dir(o.Database),
					"--cni-socket", o.Socket, "--status-socket", o.StatusSocket, "--state-dir", o.StateDir,
					"--address-dir", o.AddressDir)
				began := time.Now()
				node.do(func() { gomega.NewWithT(b).Expect(c.Start()).To(gomega.Succeed()) })
				defer c.Process.Kill() //nolint:errcheck // it has ended, unless the benchmark has failed
				// Each Pod here has ten policies with ten peers.
				gomega.NewWithT(b).Eventually(func() int { return node.flows(b) }, "3m", "20ms").
					Should(gomega.BeNumerically(">", podsOnNode*20))
				results["s"] = append(results["s"], time.Since(began).Seconds())
				results["MB"] = append(results["MB"], peakMB(b, c.Process.Pid))
				_ = c.Process.Signal(syscall.SIGTERM)
				_ = c.Wait() // how it ends is not what is measured
			}
			for unit, values := range results {
				slices.Sort(values)
				b.ReportMetric(values[len(values)/2], unit)
			}
		})
	}
}

// receive returns how long a client takes to get all NetworkPolicies and then all Pods.
func (node *realNode) receive(tb testing.TB, pods, policies int) time.Duration {
	client, _ := clients(tb, node.api.RESTConfig("reader", node.url))
	began := time.Now()
	all := func(n int) func(watch.Interface, error) {
		return func(w watch.Interface, err error) {
			if err != nil {
				tb.Fatal(err)
			}
			defer w.Stop()
			for range n {
				<-w.ResultChan()
			}
		}
	}
	all(policies)(client.NetworkingV1().NetworkPolicies("").Watch(tb.Context(), metav1.ListOptions{}))
	all(pods)(client.CoreV1().Pods("").Watch(tb.Context(), metav1.ListOptions{}))
	return time.Since(began)
}

func peakMB(tb testing.TB, pid int) (mb float64) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	if _, bad := fmt.Sscan(peak, &mb); err != nil || bad != nil {
		tb.Fatal(err, bad)
	}
	return mb / 1024
}
