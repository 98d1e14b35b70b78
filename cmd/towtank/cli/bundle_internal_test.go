package cli

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/inspect/snapshot"
	"towtank/datapath"
	"towtank/internal/diagnose/bundle"
	"towtank/lib/slow"
	"towtank/lib/version"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// shopScenario builds a simulated cluster that stands in for a real one. It creates its Pods in such an order that a
// naive rebuild would give them different containers and port numbers.
const shopScenario = `option datapath=kernel tunnel=vxlan
nodes n1 n2 n3
pod default/web node=n2 app=web
settle
pod default/db node=n2 app=db
pod default/client node=n1 app=client
apply shop.yaml
settle
%s
-- shop.yaml --
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank}
  annotations: {kubectl.kubernetes.io/last-applied-configuration: sesame}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}}
  template:
    metadata: {labels: *labels, annotations: {note: sesame}}
    spec:
      hostNetwork: true
      containers:
      - name: agent
        image: towtank
        args: [--password=sesame]
        env: [{name: PASSWORD, value: sesame}]
        livenessProbe: {httpGet: {port: 10352, httpHeaders: [{name: Authorization, value: sesame}]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: other, namespace: kube-system, labels: {app.kubernetes.io/name: towtank}}
data: {password: sesame}
`

// kubeconfigOf returns a kubeconfig file whose context "real" points to a test server with the handler h.
func kubeconfigOf(t *testing.T, h http.HandlerFunc) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		h(w, r)
	}))
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf("clusters: [{name: c, cluster: {server: %q}}]\n"+
		"contexts: [{name: real, context: {cluster: c}}]\n", server.URL)
	NewWithT(t).Expect(os.WriteFile(file, []byte(text), 0o600)).To(Succeed())
	return file
}

// realShop runs shopScenario followed by commands. It returns a source for that cluster, and the list of nodes that
// have been read from it. The agent of n3 is an old version.
func realShop(t *testing.T, commands string) (*bundle.Source, *[]string) {
	return realCluster(t, fmt.Sprintf(shopScenario, commands))
}

// realCluster is like realShop for any scenario with the same nodes, tunnel and agents.
func realCluster(t *testing.T, scenario string) (*bundle.Source, *[]string) {
	return serveCluster(t, liveCluster(t, scenario).World())
}

// liveCluster runs the scenario, and leaves it open for further steps.
func liveCluster(t *testing.T, scenario string) (live *runner.Live) {
	g := NewWithT(t)
	f, err := lang.Parse("shop", []byte(scenario))
	g.Expect(err).NotTo(HaveOccurred())
	_, err = runner.Run(f, runner.Options{NoEnd: true, Live: func(l *runner.Live) { live = l }},
		&lastStepObserver{})
	g.Expect(err).NotTo(HaveOccurred())
	return live
}

// serveCluster returns a source for the simulated cluster w, and the list of nodes that have been read from it.
func serveCluster(t *testing.T, w *sim.World) (*bundle.Source, *[]string) {
	g := NewWithT(t)
	var mu sync.Mutex
	o := clusterOptions{context: "real", kubeconfig: kubeconfigOf(t, func(answer http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		kind, err := kube.KindNamed(path.Base(r.URL.Path))
		if err != nil {
			http.NotFound(answer, r)
			return
		}
		selector, _ := labels.Parse(r.FormValue("labelSelector"))
		_, namespace, _ := strings.Cut(path.Dir(r.URL.Path), "/namespaces/")
		items := slices.DeleteFunc(w.Kube.List(kind), func(o runtime.Object) bool {
			meta := o.(metav1.Object)
			elsewhere := namespace != "" && meta.GetNamespace() != namespace
			return elsewhere || !selector.Matches(labels.Set(meta.GetLabels()))
		})
		_ = json.NewEncoder(answer).Encode(map[string]any{"apiVersion": kind.APIVersion(), "kind": kind + "List",
			"items": items})
	})}
	s, err := o.open(t.Context())
	g.Expect(err).NotTo(HaveOccurred())
	var read []string
	s.Exec = func(_ context.Context, agent *corev1.Pod, command ...string) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		if command[1] != "node" {
			return []byte("for people\n"), nil
		}
		read = append(read, agent.Spec.NodeName)
		if !w.Node(agent.Spec.NodeName).Up() {
			return nil, errors.New("no route to host")
		}
		if agent.Spec.NodeName == "n3" {
			return nil, errors.New("towtank-agent: the agent is not running")
		}
		return json.Marshal(snapshotOf(w, agent.Spec.NodeName))
	}
	return s, &read
}

func snapshotOf(w *sim.World, node string) *snapshot.Node {
	n := w.Node(node)
	s := &snapshot.Node{
		Version: version.Source(), Features: datapath.Features{Datapath: "system"},
		Members: boundary.MembersEvent{Joined: true},
		Config: config.Config{
			NodeName: n.Name(), TransportV4: netip.PrefixFrom(n.Transport(false), 16), PodCIDRs: n.PodCIDRs(),
			GossipPort: 10351,
		},
	}
	s.Config.Settings = w.Options().Settings
	s.Config.ServiceCIDRs = lang.DefaultOptions().ServiceCIDRs[:1]
	s.Config.Defaults()
	for _, other := range w.Nodes() {
		if other.Up() {
			s.Members.Alive = append(s.Members.Alive, other.Name())
		}
		for _, a := range other.Netns().Link(sim.Uplink).Addresses() {
			if other.Up() && a.Addr().Is4() && a.Addr() != other.Transport(false) {
				s.Members.Claims = append(s.Members.Claims,
					boundary.Claim{IP: a.Addr(), Holder: other.Name(), Term: 1, Revision: 1})
			}
		}
	}
	for _, p := range n.Switch().Ports() {
		s.Ports = append(s.Ports, datapath.PortEvent{Name: p.Name, OFPort: p.OFPort, Up: p.Up})
	}
	for _, l := range n.Netns().Links() {
		s.Links = append(s.Links, datapath.LinkEvent{Name: l.Name(), Up: l.Up(), Present: true})
		for _, a := range l.Addresses() {
			s.Addresses = append(s.Addresses, datapath.AddressEvent{Addr: a.Addr(), Link: l.Name(), Present: true})
		}
	}
	for _, o := range append(n.Switch().DumpAll(), n.Netns().Dump()...) {
		s.Objects = append(s.Objects, snapshot.Object{Kind: o.Kind(), Text: o.String()})
	}
	return s
}

func bundleOf(t *testing.T, s *bundle.Source) string {
	var data bytes.Buffer
	_, err := s.Write(t.Context(), &data, s.Nodes(), time.Unix(1, 0))
	file := filepath.Join(t.TempDir(), "report.tar.gz")
	NewWithT(t).Expect(errors.Join(err, os.WriteFile(file, data.Bytes(), 0o600))).To(Succeed())
	return file
}

// outputOf runs the command line, checks that its exit status is want, and returns all its output with white space
// normalised.
func outputOf(t *testing.T, want int, args ...string) string {
	t.Helper()
	var out bytes.Buffer
	if code := Main(args, strings.NewReader(""), &out, &out); code != want {
		t.Fatalf("%s: exit status %d, want %d\n%s", args, code, want, &out)
	}
	if want >= exitInvalid && strings.Count(out.String(), "\n") != 1 {
		t.Errorf("%s: want one line, got\n%s", args, &out)
	}
	return strings.Join(strings.Fields(out.String()), " ")
}

// A manual change on a real node is reported as the reason for the connections that it breaks, and for no others.
func TestBundleNamesWhatDiffers(t *testing.T) {
	slow.Test(t)
	for name, c := range map[string]struct{ typed, says string }{
		"a flow by a port number": {"host n2 : ovs-ofctl add-flow br-int priority=999,in_port=1,actions=drop",
			"has a flow that Towtank did not write: cookie=0x0, table=0, priority=999,in_port=1 actions=drop"},
		"a deleted flow": {"host n2 : ovs-ofctl del-flows br-int table=40,ip,nw_dst=10.10.2.2",
			"lacks a flow of Pod default/web: "},
		"a deleted flow of a Service": {"host n1 : ovs-ofctl del-flows br-int table=33,tcp,nw_dst=10.96.0.2",
			"lacks a flow of Service default/web: "},
	} {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			s, read := realShop(t, c.typed+"\nhost n1 : ovs-ofctl add-flow br-int priority=9,udp,tp_dst=9,actions=drop")
			for to, broken := range map[string]bool{"web": true, "db": false} {
				var out bytes.Buffer
				*read = nil
				g.Expect((&terminal{out: &out, err: &out}).trace(t.Context(), &inspectOptions{seed: 1}, s,
					traceDetail{}, []string{"the cluster", "default/client", "svc/default/" + to})).To(Succeed())
				g.Expect(*read).To(ConsistOf("n1", "n2", "n1", "n2"),
					"only the nodes on the way are read, a second time to confirm the difference")
				reason := strings.Split(out.String(), "\n")[1]
				g.Expect(strings.Contains(reason, c.says)).To(Equal(broken), out.String())
				g.Expect(reason).NotTo(ContainSubstring("tp_dst=9"))
			}
			file := bundleOf(t, s)
			g.Expect(outputOf(t, exitFailed, "try", file)).To(And(
				MatchRegexp(`(\(1\)|^Failing connections: [^:]*:80/tcp.*) n[12] `+c.says), // as a table, or as a list
				MatchRegexp(`Service default/db:80/tcp[^S]*✓|default/db:8080 \(Service db:80\) ← every workload`),
				ContainSubstring("Real nodes: ")))
			g.Expect(outputOf(t, exitOK, "trace", file, "default/client", "svc/default/web")).
				To(ContainSubstring("Otherwise the verdict would be ok"))
			g.Expect(outputOf(t, exitOK, "trace", "--json", file, "default/client", "svc/default/web")).
				To(And(MatchRegexp(`"why":".. `+c.says), ContainSubstring("Node n3 was not read")))
		})
	}
}

func TestBundleNamesAFlowForOneSourcePort(t *testing.T) {
	s, _ := realShop(t, "host n2 : ovs-ofctl add-flow br-int priority=999,tcp,tp_src=40001,actions=drop")
	out := outputOf(t, exitOK, "trace", bundleOf(t, s), "default/client", "svc/default/web", "sport=40001")
	NewWithT(t).Expect(out).
		To(ContainSubstring("tp_src=40001 actions=drop. Otherwise the verdict would be ok"))
}

// editedBundle unpacks a bundle, replaces text in its files as edits describes, and returns the directory.
func editedBundle(t *testing.T, file string, edits map[string][2]string) string {
	g := NewWithT(t)
	dir := t.TempDir()
	g.Expect(exec.Command("tar", "-xzf", file, "-C", dir, "--strip-components=1").Run()).To(Succeed())
	for name, e := range edits {
		text, _ := os.ReadFile(filepath.Join(dir, name))
		g.Expect(string(text)).To(ContainSubstring(e[0]))
		text = []byte(strings.Replace(string(text), e[0], e[1], 1))
		g.Expect(os.WriteFile(filepath.Join(dir, name), text, 0o600)).To(Succeed())
	}
	return dir
}

func TestBundleWithWhatIsStaleOrUnreadable(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "")
	file := bundleOf(t, s)

	// The selector has changed, but no controller has reacted, so connections still reach the old endpoints.
	stale := editedBundle(t, file, map[string][2]string{
		"objects.json": {`"selector":{"app":"web"}`, `"selector":{"app":"db"}`}})
	g.Expect(outputOf(t, exitOK, "trace", stale, "default/client", "svc/default/web")).To(And(
		ContainSubstring("has web in its EndpointSlices, and its selector picks db"),
		ContainSubstring("backends=default/web:")))

	// If no node can be read, the settings come from the ConfigMap.
	broken := editedBundle(t, file, map[string][2]string{"nodes/n1/node.json": {"{", "["},
		"nodes/n2/node.json": {"vxlan", "later"}, "settings.yaml": {"", "{tunnelType: vxlan, auditEvery: 9s}"}})
	g.Expect(outputOf(t, exitOK, "try", broken)).To(ContainSubstring("Node n2 was not compared"))
	g.Expect(outputOf(t, exitOK, "try", "--scenario", broken)).
		To(ContainSubstring("option tunnel=vxlan auditEvery=9s"))
}

// A trace reports the information that the bundle lacks.
func TestBundleSaysWhatItLacks(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "pod-ready default/db false\nsettle\n"+
		"host n2 : ovs-ofctl add-flow br-int priority=9,ip,actions=drop")
	var out bytes.Buffer
	g.Expect((&terminal{out: &out, err: &out}).trace(t.Context(), &inspectOptions{seed: 1}, s, traceDetail{},
		[]string{"the cluster", "default/client", "svc/default/db"})).To(Succeed())
	g.Expect(out.String()).To(And(ContainSubstring("default/db is not ready"), ContainSubstring("n2 has a flow")))

	api := `{"apiVersion":"v1","kind":"Service","metadata":{"name":"kubernetes","uid":"1"},` +
		`"spec":{"clusterIP":"10.96.0.1"}},`
	file := editedBundle(t, bundleOf(t, s), map[string][2]string{"objects.json": {"[\n", "[" + api},
		"nodes/n2/node.json": {"{", "["}})
	g.Expect(outputOf(t, exitOK, "trace", file, "default/client", "svc/default/web")).
		To(MatchRegexp(`^trace \S+ -> \S+ n2: not read, .* the verdict may be wrong`))
	for _, to := range []string{"10.96.0.1:443", "svc/default/kubernetes"} {
		g.Expect(outputOf(t, exitInvalid, "trace", file, "default/client", to)).To(ContainSubstring("is not simulated"))
	}
}

// The Nodes of a real cluster have different Pod CIDRs than the nodes of a scenario.
func TestScenarioOfGivenNodesPasses(t *testing.T) {
	var scenario bytes.Buffer
	nodes := "apiVersion: v1\nkind: Node\nmetadata: {name: a}\nspec: {podCIDR: 10.244.7.0/24}\n"
	NewWithT(t).Expect(Main([]string{"try", "--scenario", "-"}, strings.NewReader(nodes), &scenario, io.Discard)).
		To(BeZero())
	var out bytes.Buffer
	if Main([]string{"run", "-"}, &scenario, &out, &out) != exitOK {
		t.Error(&out)
	}
}

// A Service that is applied again keeps its address, and so the flow that drops it.
func TestManifestBesideABundle(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "host n1 : ovs-ofctl add-flow br-int priority=999,ip,nw_dst=10.96.0.2,actions=drop")
	fix := filepath.Join(t.TempDir(), "web.yaml")
	g.Expect(os.WriteFile(fix, []byte("apiVersion: v1\nkind: Service\nmetadata: {name: web}\n"+
		"spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}\n"), 0o600)).To(Succeed())
	g.Expect(outputOf(t, exitFailed, "try", bundleOf(t, s), fix)).
		To(MatchRegexp("✗ Service default/web:80/tcp .* n1 has a flow that Towtank.* Allowed connections"))
}

func TestBundleOfASoundCluster(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "host n2 : ip route del 10.10.1.0/24 table 11600")
	file := bundleOf(t, s)
	sound := And(ContainSubstring("n1: no difference"),
		MatchRegexp(`n2 lacks a route of Node n1: .* \(not simulated\)`),
		ContainSubstring("Node n3 was not read: towtank-agent: the agent is not running"))
	g.Expect(outputOf(t, exitOK, "try", file)).To(sound)
	g.Expect(outputOf(t, exitOK, "try", file, "--scenario")).To(ContainSubstring("tunnel=vxlan"))

	dir := t.TempDir()
	g.Expect(exec.Command("tar", "-xzf", file, "-C", dir).Run()).To(Succeed())
	g.Expect(outputOf(t, exitOK, "try", filepath.Join(dir, "towtank-bundle"))).To(sound)

	policy := filepath.Join(dir, "policy.yaml")
	g.Expect(os.WriteFile(policy, []byte("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"+
		"metadata: {name: shut}\nspec: {podSelector: {matchLabels: {app: db}}}\n"), 0o600)).To(Succeed())
	g.Expect(outputOf(t, exitFailed, "try", file, policy, "--against", file)).
		To(And(ContainSubstring("LOST"), ContainSubstring("NetworkPolicy default/shut")))

	packed, _ := os.ReadFile(file)
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	g.Expect(err).NotTo(HaveOccurred())
	all, _ := io.ReadAll(unpacked)
	g.Expect(string(all)).To(And(ContainSubstring(`"kind":"DaemonSet"`), ContainSubstring("nodes/n3/host.txt")))
	g.Expect(bytes.Contains(all, []byte("sesame"))).To(BeFalse(), "it has a password")

	for _, size := range []int{0, 5, 30, len(packed) / 2, len(packed) - 1} {
		g.Expect(os.WriteFile(file, packed[:size], 0o600)).To(Succeed())
		for _, command := range []string{"try", "view"} {
			g.Expect(outputOf(t, exitInvalid, command, file)).
				To(Equal(file + ": the bundle is cut off: copy or collect it again"))
		}
	}
	packed[len(packed)-6]++
	g.Expect(os.WriteFile(file, packed, 0o600)).To(Succeed())
	g.Expect(outputOf(t, exitInvalid, "try", file)).To(ContainSubstring("the bundle is damaged"))
}

func TestClustersThatCannotBeRead(t *testing.T) {
	t.Chdir(t.TempDir())
	empty := kubeconfigOf(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, `{"items": [], "spec": {"ports": [{"port": 443}]}}`)
	})
	closed := kubeconfigOf(t, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, `{"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "Forbidden", "code": 403,
			"message": "User \"guest\" cannot list"}`)
	})
	for _, command := range [][]string{{"bundle"}, {"trace", "default/a", "ext"}, {"check"}} {
		g := NewWithT(t)
		withoutAgent := exitUnavailable
		if command[0] == "check" {
			withoutAgent = exitFailed
		}
		at := func(file, context string) []string {
			return slices.Concat(command, []string{"--kubeconfig", file, "--context", context})
		}
		g.Expect(outputOf(t, withoutAgent, at(empty, "real")...)).
			To(HavePrefix("no agent of Towtank runs in the cluster at "))
		g.Expect(outputOf(t, exitUnavailable, at(closed, "real")...)).
			To(Equal(`missing rights: User "guest" cannot list`))
		g.Expect(outputOf(t, exitUnavailable, at(empty, "other")...)).
			To(ContainSubstring(`context "other" does not exist`))
		g.Expect(os.ReadDir(".")).To(BeEmpty())
	}
}

// The test file is a bundle of a real cluster, without the parts that only humans read. Every later release must open
// it.
func TestBundleOfFormat1(t *testing.T) {
	NewWithT(t).Expect(outputOf(t, exitOK, "trace", "testdata/format-1.tar.gz", "shop/o2", "svc/shop/db")).To(
		ContainSubstring("node1 has a flow that Towtank did not write: cookie=0x77, table=0, priority=500,ip," +
			"nw_dst=10.10.1.48 actions=drop. Otherwise the verdict would be ok. node2: not read"))
}

func TestBundleOfAnEarlierReleaseWithEgressSettings(t *testing.T) {
	g := NewWithT(t)
	s, _ := realShop(t, "host n2 : ovs-ofctl del-flows br-int table=40,ip,nw_dst=10.10.2.2")
	file := bundleOf(t, s)
	const excuse = "(this may be normal for its release, 0.3.0)"
	g.Expect(outputOf(t, exitFailed, "try", file)).NotTo(ContainSubstring("may be normal"))
	file = editedBundle(t, file, map[string][2]string{"nodes/n2/node.json": {version.Source(), "0.3.0"},
		"nodes/n1/node.json": {`,"NoFailback":true`, ""}})
	g.Expect(outputOf(t, exitFailed, "try", file)).To(ContainSubstring(excuse))
	g.Expect(outputOf(t, exitOK, "try", "--scenario", file)).To(ContainSubstring("failback=true"))
}
