package suggest_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/replay"
	"towtank/internal/try/suggest"
	"towtank/lib/slow"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

var seeds = flag.Uint64("seeds", 12, "how many sets of connections TestPoliciesAllowExactlyWhatIsNeeded generates")

// endpoint is a Pod, or a machine outside the cluster if it has no namespace.
type endpoint struct {
	namespace, name string
	labels          map[string]string
	address         netip.Addr
	// inManifests is set if the manifests have its workload.
	inManifests bool
}

func (p *endpoint) String() string {
	if p.namespace == "" {
		return p.address.String()
	}
	return p.namespace + "/" + p.name
}

func (p *endpoint) end() flowrecord.End {
	if p.namespace == "" {
		return flowrecord.End{Address: p.address}
	}
	return flowrecord.End{Namespace: p.namespace, Kind: "Deployment", Workload: p.name}
}

type port struct {
	protocol corev1.Protocol
	number   uint16
}

type connection struct {
	from, to *endpoint
	port
}

var (
	served   = []port{{"TCP", 8080}, {"TCP", 9090}, {"UDP", 8080}}
	allPorts = append([]port{{"TCP", 53}, {"UDP", 53}, {"TCP", 443}, {"TCP", 6443}, {"TCP", 80}, {"", 0}}, served...)
	apiAt    = netip.MustParseAddrPort("192.168.7.1:6443")
)

// world is a random cluster with the connections that it needs. The namespaces a and b get policies, and c does not.
type world struct {
	parties           []*endpoint
	needed            map[connection]bool
	manifests, expect string
	file              flowrecord.File
}

func generate(seed uint64) *world {
	r := rand.New(rand.NewPCG(seed, 45))
	w := &world{needed: map[connection]bool{}}
	add := func(namespace, name string, labels map[string]string, given bool) *endpoint {
		p := &endpoint{namespace, name, labels, netip.AddrFrom4([4]byte{10, 10, 0, byte(10 + len(w.parties))}), given}
		w.parties = append(w.parties, p)
		return p
	}
	// Few labels with few values make workloads whose labels are equal, or include those of others.
	for i := range 4 + r.IntN(3) {
		labels := map[string]string{"app": []string{"x", "true", "z"}[r.IntN(3)]}
		for _, key := range []string{"version", "role"} {
			if n := r.IntN(3); n > 0 {
				labels[key] = fmt.Sprint(n)
			}
		}
		namespace := []string{"a", "b", "a", "c", "a", "a"}[i]
		p := add(namespace, fmt.Sprint("w", i), labels, namespace != "c")
		w.file.Workloads = append(w.file.Workloads,
			flowrecord.Workload{Namespace: namespace, Kind: "Deployment", Name: p.name, Labels: labels})
		if p.inManifests {
			w.manifests += p.manifests()
		}
	}
	for _, a := range []string{"198.51.100.1", "198.51.100.2"} {
		add("", "", nil, false).address = netip.MustParseAddr(a)
	}
	w.file.Nodes = []flowrecord.Node{{Name: "n1", Seconds: 60}}
	w.file.APIServer = []netip.AddrPort{apiAt}
	ends := slices.Clone(w.parties)
	for i := range 2 + r.IntN(12) {
		c := connection{ends[r.IntN(len(ends))], ends[r.IntN(len(ends))], served[r.IntN(len(served))]}
		if i < 2 {
			c.to = ends[i] // a namespace without any connection would be a gap in the recording
		}
		if c.from.inManifests || c.to.inManifests {
			w.need(c, i > 1 && r.IntN(3) == 0, r.IntN(2) == 0)
		}
	}
	add("", "", nil, false).address = apiAt.Addr()
	add("kube-system", "kube-dns", map[string]string{"k8s-app": "kube-dns"}, false)
	add("a", "stranger", map[string]string{"app": "stranger", "version": "1", "role": "1"}, false)
	add("d", "look-alike", maps.Clone(w.parties[0].labels), false)
	return w
}

// manifests are a Deployment, and a Service with other ports than those of the Pods.
func (p *endpoint) manifests() string {
	labels := "{"
	for _, key := range slices.Sorted(maps.Keys(p.labels)) {
		labels += fmt.Sprintf("%s: %q, ", key, p.labels[key])
	}
	return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: %[1]s, namespace: %[2]s}, spec: {replicas: 2,
  selector: {matchLabels: {revision: %[1]s}}, template: {metadata: {labels: %[3]s revision: %[1]s}},
    spec: {containers: [{name: c, image: x,
      ports: [{containerPort: 8080}, {containerPort: 9090}, {containerPort: 8080, protocol: UDP}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: %[1]s, namespace: %[2]s},
  spec: {selector: {revision: %[1]s}, ports: [{port: 80, targetPort: 8080}]}}
`, p.name, p.namespace, labels)
}

// need adds a connection to the expectations or to the recording.
func (w *world) need(c connection, expected, byService bool) {
	w.needed[c] = true
	byService = byService && c.from.namespace != "" && c.to.inManifests && c.port == served[0]
	switch {
	case expected && c.from.inManifests && byService:
		w.expect += fmt.Sprintf("allow %s -> svc/%s:80\n", c.from, c.to)
	case expected && c.from.inManifests && c.to.namespace != "c":
		w.expect += fmt.Sprintf("allow %s -> %s:%d/%s\n", c.from, c.to, c.number, c.protocol)
	default:
		count := flowrecord.Count{Count: 1, Edge: flowrecord.Edge{Client: c.from.end(), Server: c.to.end(),
			Protocol: string(c.protocol), Port: c.number, Verdict: flowrecord.Allowed}}
		if byService {
			count.Service = c.to.String()
			count.ServicePort = 80
		}
		w.file.Connections = append(w.file.Connections, count)
	}
}

type objects map[kube.Kind][]runtime.Object

func (o objects) List(kind kube.Kind) []runtime.Object { return o[kind] }

// judge reads the printed policies into the reference model, which neither the generator nor the switches use.
func (w *world) judge(t *testing.T, text []byte) func(connection) bool {
	api := objects{}
	for document := range strings.SplitSeq(string(text), "---\n") {
		p := &networkingv1.NetworkPolicy{}
		if err := yaml.UnmarshalStrict([]byte(document), p); err != nil {
			t.Fatalf("%v\n%s", err, document)
		}
		var lists [][]networkingv1.NetworkPolicyPort
		for _, r := range p.Spec.Ingress {
			lists = append(lists, r.Ports)
		}
		for _, r := range p.Spec.Egress {
			lists = append(lists, r.Ports)
		}
		for _, list := range lists {
			for i := range list {
				list[i].Protocol = new(ptr.Deref(list[i].Protocol, corev1.ProtocolTCP))
			}
		}
		api[kube.KindNetworkPolicy] = append(api[kube.KindNetworkPolicy], p)
	}
	for _, p := range w.parties {
		if p.namespace == "" {
			continue
		}
		api[kube.KindNamespace] = append(api[kube.KindNamespace], &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
			Name: p.namespace, Labels: map[string]string{corev1.LabelMetadataName: p.namespace}}})
		api[kube.KindPod] = append(api[kube.KindPod], &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: p.namespace, Name: p.name, Labels: p.labels},
			Status:     corev1.PodStatus{PodIP: p.address.String(), PodIPs: []corev1.PodIP{{IP: p.address.String()}}}})
		// The model always lets a Pod reach itself, so a second replica is the target.
		replica := api[kube.KindPod][len(api[kube.KindPod])-1].(*corev1.Pod).DeepCopy()
		replica.Name += "-replica"
		replica.Status = corev1.PodStatus{PodIP: p.target().String(), PodIPs: []corev1.PodIP{{IP: p.target().String()}}}
		api[kube.KindPod] = append(api[kube.KindPod], replica)
	}
	state := netpol.Read(api)
	return func(c connection) bool {
		q := netpol.Connection{From: state.EndAt(c.from.address), To: state.EndAt(c.to.target()), Proto: c.protocol,
			Port: c.number}
		return (c.from.namespace == "" || !state.Judge(netpol.Egress, q).Deny) &&
			(c.to.namespace == "" || !state.Judge(netpol.Ingress, q).Deny)
	}
}

func (p *endpoint) target() netip.Addr {
	if p.namespace == "" {
		return p.address
	}
	return netip.AddrFrom4([4]byte{10, 10, 1, p.address.As4()[3]})
}

func covered(p *endpoint) bool { return p.namespace == "a" || p.namespace == "b" }

// mustWork reports whether a connection is needed, or goes to DNS or the API server, or has no end under the policies.
func (w *world) mustWork(c connection) bool {
	return w.needed[c] || (!covered(c.from) && !covered(c.to)) ||
		(c.to.name == "kube-dns" && c.number == 53) || (c.to.address == apiAt.Addr() && c.port == port{"TCP", 6443})
}

// documentedExtras returns a predicate for the extra connections that s declares: a port that an outside machine uses
// is open to anyone, and workloads that no label distinguishes share their rules. It also checks that these
// declarations are true.
func (w *world) documentedExtras(t *testing.T, s *suggest.Suggestion) func(connection) bool {
	named := map[string]*endpoint{}
	for _, p := range w.parties {
		named[p.String()] = p
	}
	shares := map[[2]*endpoint]bool{}
	for _, o := range s.Overlaps {
		for _, other := range o.With {
			a, b := named[o.Workload.String()], named[other.String()]
			shares[[2]*endpoint{a, b}] = true
			if !maps.Equal(a.labels, b.labels) {
				t.Errorf("%s, although they have the labels %v and %v", o, a.labels, b.labels)
			}
		}
	}
	is := func(a, b *endpoint) bool { return a == b || shares[[2]*endpoint{a, b}] }
	toAnyone := func(c connection) bool {
		return slices.ContainsFunc(s.Needs, func(n replay.Need) bool {
			return n.From.IsAnyone() && n.Why != "" && n.To.String() == c.to.String() &&
				n.Port == replay.Port{Protocol: c.protocol, First: c.number, Last: c.number}
		})
	}
	return func(c connection) bool {
		for n := range w.needed {
			if n.port == c.port && is(n.to, c.to) &&
				(is(n.from, c.from) || (n.from.namespace == "" && !covered(c.from) && toAnyone(n))) {
				return true
			}
		}
		return false
	}
}

// Every pair of Pods and machines is judged on every port, including strangers with similar labels.
func TestPoliciesAllowExactlyWhatIsNeeded(t *testing.T) {
	slow.Test(t)
	had := map[string]bool{}
	for seed := range *seeds {
		w := generate(seed)
		s := run(t, w.manifests, w.file.Encode(), w.expect)
		if !s.OK() {
			t.Fatalf("seed %d:\n%s\n%s%s", seed, s.Trial, w.manifests, w.expect)
		}
		allowed := w.judge(t, s.YAML)
		stated := w.documentedExtras(t, s)
		for _, from := range w.parties {
			for _, to := range w.parties {
				for _, port := range allPorts {
					c := connection{from, to, port}
					if want := w.mustWork(c) || stated(c); allowed(c) != want {
						t.Fatalf("seed %d: %s -> %s on %v: allowed is %t, want %t\n%s\n%s%s", seed, from, to, port,
							!want, want, s.YAML, w.manifests, w.expect)
					}
				}
			}
		}
		for _, word := range []string{"NotIn", "version", "metadata.name: c", "198.51.100", "  - ports"} {
			had[word] = had[word] || strings.Contains(string(s.YAML), word)
		}
		had["an overlap"] = had["an overlap"] || len(s.Overlaps) > 0
		had["an expectation"] = had["an expectation"] || w.expect != ""
	}
	for what, ok := range had {
		if !ok {
			t.Errorf("no seed has a case of %q", what)
		}
	}
}
