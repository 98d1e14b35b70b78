package check

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"

	"towtank/internal/peer"
	"towtank/internal/remote"
)

// largeCluster fakes an API server with 500 healthy nodes, on which Pods start immediately. It also fakes the peers in
// these Pods.
type largeCluster struct {
	pods, dials atomic.Int64
	// latency is how long a connection takes. If silent is set, all connections are dropped.
	latency time.Duration
	silent  bool
}

const (
	largeNodes = 500
	serviceIP  = "10.96.0.9"
)

func (l *largeCluster) Serve(peer.Port) error { return nil }

func (l *largeCluster) Resolve(string) ([]netip.Addr, error) {
	return parseAddrs([]string{serviceIP}), nil
}

func (l *largeCluster) Transfer(f peer.Flow, _ int64) (sent, received string, err error) {
	r, err := l.Dial(f)
	return fmt.Sprint(peer.OK), fmt.Sprint(r.Verdict), err
}

func (l *largeCluster) Dial(peer.Flow) (peer.Result, error) {
	n := l.dials.Add(1)
	time.Sleep(l.latency) // it is zero in tests
	if l.silent {
		return peer.Result{Verdict: peer.Drop}, nil
	}
	return peer.Result{Verdict: peer.OK, Name: fmt.Sprint(n)}, nil
}

func (l *largeCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var answer any = struct{}{}
	body, _ := io.ReadAll(r.Body)
	sent, _, _ := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
	switch o := sent.(type) {
	case *corev1.Pod:
		o.Status.Phase, o.Status.PodIPs = corev1.PodRunning, []corev1.PodIP{{IP: fmt.Sprint("10.10.0.", l.pods.Add(1))}}
		answer = o
	case *corev1.Service:
		o.Spec.ClusterIPs = []string{serviceIP}
		o.Spec.Ports[0].NodePort = 30000
		answer = o
	}
	switch r.Method + " " + path.Base(r.URL.Path) {
	case "GET nodes":
		answer = largeNodeList()
	case "GET pods":
		answer = largeAgentList()
	case "GET " + controllerName:
		answer = renewedLease()
	case "GET kubernetes":
		answer = corev1.Service{Spec: corev1.ServiceSpec{
			ClusterIPs: []string{"10.96.0.1"}, Ports: []corev1.ServicePort{{Port: 443}}}}
	case "GET daemonsets": // then a Pod is an agent by its own labels and owner
		w.WriteHeader(http.StatusForbidden)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer)
}

func largeNodeList() (list corev1.NodeList) {
	for i := range largeNodes {
		n := healthy().nodes[0]
		n.Name = fmt.Sprint("node", i)
		n.Status.DaemonEndpoints.KubeletEndpoint.Port = 10250
		address := fmt.Sprintf("10.0.%d.%d", i/250, i%250+1)
		n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: address}}
		list.Items = append(list.Items, n)
	}
	return list
}

func largeAgentList() (list corev1.PodList) {
	for i := range largeNodes {
		p := healthy().agents["n1"]
		p.Name = fmt.Sprint("agent", i)
		p.Namespace = metav1.NamespaceSystem
		p.Labels = map[string]string{"app.kubernetes.io/name": "towtank", "app.kubernetes.io/component": "agent"}
		p.OwnerReferences = []metav1.OwnerReference{{Kind: "DaemonSet", Controller: new(true)}}
		p.Spec = corev1.PodSpec{NodeName: fmt.Sprint("node", i), HostNetwork: true, Containers: []corev1.Container{{}}}
		list.Items = append(list.Items, *p)
	}
	return list
}

// clusterAt returns a cluster whose API server is the given handler.
func clusterAt(t testing.TB, api http.Handler) *cluster {
	g := NewWithT(t)
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Appendf(nil, "clusters: [{name: c, cluster: {server: %q}}]\n"+
		"contexts: [{name: c, context: {cluster: c}}]\n", server.URL)
	g.Expect(os.WriteFile(file, text, 0o600)).To(Succeed())
	way, err := remote.Connect(file, "c")
	g.Expect(err).NotTo(HaveOccurred())
	return &cluster{Cluster: way}
}

// check runs a whole check with the default options.
func (l *largeCluster) check(t testing.TB) *Report {
	g := NewWithT(t)
	c := clusterAt(t, l)
	c.startPeer = func(string, string) (dialer, int, error) { return l, 1450, nil }
	r, err := c.check(t.Context(), Options{Say: func(Check) {}})
	g.Expect(err).NotTo(HaveOccurred())
	return r
}

// The work of a check depends on the size of its sample, and not on that of the cluster.
func TestWorkOn500Nodes(t *testing.T) {
	g := NewWithT(t)
	l := &largeCluster{}
	r := l.check(t)
	g.Expect(r.Checks).To(HaveEach(HaveField("OK", true)))
	g.Expect(r.Checks).To(ContainElement(HaveField("To", "ready on 500 nodes")))
	g.Expect(l.pods.Load()).To(BeEquivalentTo(2 * DefaultNodes))
	g.Expect(len(r.Checks)).To(BeNumerically("~", 2900, 100))
	bulk := slices.DeleteFunc(r.Checks, func(c Check) bool { return c.What != rowBulk })
	g.Expect(bulk).To(HaveLen(DefaultNodes))
	g.Expect(l.dials.Load()).To(BeNumerically("<", 10_000))
}

// BenchmarkCheckOn500Nodes measures a whole check, both when all connections succeed and when all time out.
func BenchmarkCheckOn500Nodes(b *testing.B) {
	for name, l := range map[string]*largeCluster{
		"healthy": {latency: 100 * time.Millisecond},
		"silent":  {latency: peer.AnswerWithin, silent: true},
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				l.pods.Store(0)
				r := l.check(b)
				NewWithT(b).Expect(r.OK()).To(Equal(!l.silent))
				NewWithT(b).Expect(r.Checks).NotTo(ContainElement(HaveField("Why", ContainSubstring("--timeout"))))
			}
		})
	}
}
