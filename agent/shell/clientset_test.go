package shell_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/shell"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/sim/kube"
	"towtank/sim/kube/clients"
)

// fakeNode is a switch and host that accept every write, and store the written objects.
type fakeNode struct {
	post    func(func())
	mu      sync.Mutex
	objects map[datapath.Key]datapath.Object
}

func (w *fakeNode) Features() datapath.Features { return datapath.Features{Datapath: "netdev"} }

func (w *fakeNode) Apply(_ datapath.Stage, ops []datapath.Op, done func([]datapath.OpResult)) {
	w.mu.Lock()
	for _, op := range ops {
		if op.New != nil {
			w.objects[op.New.Key()] = op.New
		} else {
			delete(w.objects, op.Old.Key())
		}
	}
	w.mu.Unlock()
	w.post(func() { done(datapath.AllResults(len(ops), datapath.Done, nil)) })
}

func (w *fakeNode) Dump(done func([]datapath.Object, error)) { w.post(func() { done(nil, nil) }) }

func (w *fakeNode) FlushConntrack(_ []datapath.Tuple, done func(error)) { w.post(func() { done(nil) }) }

func (w *fakeNode) ResolveTunnel(_ []netip.Addr, done func(error)) { w.post(func() { done(nil) }) }

func (w *fakeNode) Announce(_ []datapath.Announcement, done func(error)) {
	w.post(func() { done(nil) })
}

func (w *fakeNode) Check(_ datapath.Object, done func(error)) { w.post(func() { done(nil) }) }

// wrote reports whether the text of any stored object contains text.
func (w *fakeNode) wrote(text string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, o := range w.objects {
		if strings.Contains(o.String(), text) {
			return true
		}
	}
	return false
}

type fakeSwitch struct{ *fakeNode }

func (w fakeSwitch) DumpConntrack(_ []uint16, done func([]datapath.ConntrackEntry, error)) {
	w.post(func() { done(nil, nil) })
}

type fakeHost struct{ *fakeNode }

func (w fakeHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	w.post(func() { done(nil, nil) })
}

type noMembers struct{}

func (noMembers) SetPeers(map[string]netip.Addr) {}
func (noMembers) Leave()                         {}

// The production shell runs on client-go's fake clientset: the agent receives the objects created there, and writes
// statuses back.
func TestAgentOnFakeClientset(t *testing.T) {
	cluster, err := kube.New(kube.Config{Now: time.Now, IPv4: true})
	if err != nil {
		t.Fatal(err)
	}
	node := kube.NodeConfig{
		Name:     "n1",
		IPs:      []netip.Addr{netip.MustParseAddr("172.18.0.11")},
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.10.1.0/24")},
	}
	if err := cluster.CreateNode(node); err != nil {
		t.Fatal(err)
	}
	api := clients.New(cluster)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	q := shell.NewQueue()
	var loop *agent.Loop
	handle := func(ev any) { loop.Handle(ev) }
	seam := shell.NewCluster(q, api.Kubernetes, api.CRD, record.NewFakeRecorder(1000), handle, klog.Background())
	w := &fakeNode{post: q.Post, objects: map[datapath.Key]datapath.Object{}}
	cfg := config.Config{
		NodeName: "n1", TransportV4: netip.MustParsePrefix("172.18.0.11/16"), PodCIDRs: node.PodCIDRs,
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
		TrafficMode:  config.Encap, MaxEgressIPsPerNode: 255, NetworkPolicy: config.PolicyOff,
	}
	journal := shell.NewJournal(func(unit string) []string { return loop.About(unit) })
	loop, err = agent.New(&cfg, agent.Seams{
		Switch: fakeSwitch{w}, Host: fakeHost{w}, Cluster: journal.Cluster(seam),
		IPAM: shell.NewIPAM(q, t.TempDir(), node.PodCIDRs), Members: noMembers{},
		Clock: shell.NewClock(q), Post: q.Post, Log: klog.Background(),
	})
	if err != nil {
		t.Fatal(err)
	}
	q.Post(loop.Start)
	q.Post(func() {
		for _, ev := range []any{
			datapath.PortEvent{Name: cfg.ToHost.Name, OFPort: 2, Up: true},
			datapath.PortEvent{Name: cfg.ToNodes.Name, OFPort: 1, Up: true},
			datapath.LinkEvent{Name: cfg.ToHost.Name, Up: true, Present: true},
			boundary.MembersEvent{Alive: []string{"n1"}, Joined: true},
			boundary.SyncedEvent{Kind: state.Ports},
			boundary.SyncedEvent{Kind: state.Links},
			boundary.SyncedEvent{Kind: state.Addresses},
		} {
			loop.Handle(ev)
		}
	})
	if err := seam.WatchAgent(ctx, "n1", false); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		q.Run(ctx)
	}()
	defer func() {
		cancel()
		<-ended
		seam.Wait()
	}()
	until := func(what string, holds func() bool) {
		t.Helper()
		condition := func(context.Context) (bool, error) { return holds(), nil }
		if err := wait.PollUntilContextCancel(ctx, 10*time.Millisecond, true, condition); err != nil {
			t.Fatalf("%s: not within a minute", what)
		}
	}

	services := api.Kubernetes.CoreV1().Services("default")
	svc, err := services.Create(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Name: "web"}, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
	}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	until("the Service's flow", func() bool { return w.wrote("nw_dst=" + svc.Spec.ClusterIP + ",tp_dst=80") })
	svc.Spec.Ports[0].Port = 81
	if _, err := services.Update(ctx, svc, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	until("the flow of its new port", func() bool {
		return w.wrote("nw_dst="+svc.Spec.ClusterIP+",tp_dst=81") && !w.wrote("nw_dst="+svc.Spec.ClusterIP+",tp_dst=80")
	})

	egresses := api.CRD.Egresses()
	if _, err := egresses.Create(ctx, &v1beta1.Egress{
		ObjectMeta: metav1.ObjectMeta{Name: "out"},
		Spec: v1beta1.EgressSpec{
			EgressIP: "172.18.0.50",
			AppliedTo: v1beta1.AppliedTo{
				PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": "web"}},
			},
		},
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	q.Post(func() {
		loop.Handle(datapath.AddressEvent{Addr: netip.MustParseAddr("172.18.0.50"), Link: "eth0", Present: true})
	})
	until("the Egress's status", func() bool {
		eg, err := egresses.Get(ctx, "out", metav1.GetOptions{})
		return err == nil && eg.Status.EgressNode == "n1"
	})

	// The metrics reflect these changes, with kube-proxy's names and buckets where it has the same metric.
	if _, err := api.Kubernetes.DiscoveryV1().EndpointSlices("default").Create(ctx, &discoveryv1.EndpointSlice{
		ObjectMeta:  metav1.ObjectMeta{Name: "web-1", Labels: map[string]string{discoveryv1.LabelServiceName: "web"}},
		AddressType: discoveryv1.AddressTypeIPv4, Endpoints: []discoveryv1.Endpoint{{Addresses: []string{"10.10.1.9"}}},
	}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0") // to find a free port
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	_ = l.Close()
	inspector := &shell.Inspector{Queue: q, Subject: loop, Cluster: seam, Journal: journal}
	closeServer, err := shell.ServeMetrics(address, shell.AgentMetrics, inspector)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = closeServer() }()
	var metrics string
	defer func() {
		if t.Failed() {
			t.Log(metrics)
		}
	}()
	for _, line := range []string{
		`sync_proxy_rules_service_changes_total{ip_family="IPv4"} 2`,
		`sync_proxy_rules_service_changes_total{ip_family="IPv6"} 0`,
		`sync_proxy_rules_endpoint_changes_total{ip_family="IPv4"} 1`,
		`sync_proxy_rules_endpoint_changes_total{ip_family="IPv6"} 0`,
		`sync_proxy_rules_duration_seconds_bucket{ip_family="IPv6",le="0.001"} 0`,
		`service_ports{family="IPv4",ip_family="IPv4"} 1`, `service_endpoints{family="IPv4",ip_family="IPv4"} 1`,
		`egresses 1`, `egress_ips 1`,
	} {
		until(line, func() bool {
			resp, err := http.Get("http://" + address + "/metrics")
			if err != nil {
				return false
			}
			defer func() { _ = resp.Body.Close() }()
			body, err := io.ReadAll(resp.Body)
			metrics = string(body)
			return err == nil && strings.Contains(metrics, "\n"+shell.AgentMetrics+"_"+line+"\n")
		})
	}
	helpText := regexp.MustCompile(`^# HELP \S+ (Number of|Time|1 if|1 while|Always 1\.) .*\.\n$`)
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, "# HELP "+shell.AgentMetrics) && !helpText.MatchString(line) {
			t.Errorf("want a sentence that begins with what is measured: %s", line)
		}
	}
	// These counts depend on the machine's load, so only check that they are not zero.
	for _, some := range []string{
		`unit_duration_seconds_count{kind="egressip"} `,
		`sync_proxy_rules_duration_seconds_bucket{ip_family="IPv4",le="16.384"} `,
		`api_requests_total{kind="Egress",result="ok",verb="update status"} `,
	} {
		if _, n, found := strings.Cut(metrics, some); !found || strings.HasPrefix(n, "0\n") {
			t.Errorf("%s: found none", some)
		}
	}
}

// The controller allocates addresses based on its lists, so it must never request a list that may be stale.
func TestControllerRequestsConsistentLists(t *testing.T) {
	cluster, err := kube.New(kube.Config{Now: time.Now, IPv4: true})
	if err != nil {
		t.Fatal(err)
	}
	api := clients.New(cluster)
	asked := make(chan string, 1000)
	core := fake.NewClientset()
	core.PrependReactor("list", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		asked <- a.GetResource().Resource + " " + a.(clienttesting.ListActionImpl).ListOptions.ResourceVersion
		return false, nil, nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	recorder := record.NewFakeRecorder(1000)
	seam := shell.NewCluster(shell.NewQueue(), core, api.CRD, recorder, func(any) {}, klog.Background())
	if err := seam.WatchController(ctx, false); err != nil {
		t.Fatal(err)
	}
	check := func(list string) {
		if !strings.HasSuffix(list, " ") {
			t.Errorf("a list of %s may be old", list)
		}
	}
	check(<-asked)
	cancel()
	seam.Wait()
	for len(asked) > 0 { // a list in flight may still arrive, so the channel stays open
		check(<-asked)
	}
}
