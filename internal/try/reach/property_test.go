package reach_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"towtank/internal/try/facts"
	"towtank/internal/try/format"
	"towtank/lib/manifest"
	"towtank/lib/slow"
	"towtank/sim"
	"towtank/sim/kube"
)

var seedsFlag = flag.Uint64("seeds", 8, "how many inputs the property tests generate; some use a multiple of it")

// seeds returns how many inputs a property test generates. A short run tries only the first.
func seeds() uint64 {
	if testing.Short() {
		return 1
	}
	return *seedsFlag
}

// generateManifests returns the random manifests of a small cluster, about half of which have mistakes.
func generateManifests(seed uint64) string {
	r := rand.New(rand.NewPCG(seed, 28))
	one := func(of ...string) string { return of[r.IntN(len(of))] }
	var b strings.Builder
	for i := range 2 + r.IntN(3) {
		fmt.Fprintf(&b, "---\n{apiVersion: v1, kind: Node, metadata: {name: w%d, labels: "+
			"{topology.kubernetes.io/zone: %s}}}\n",
			i, one("a", "b"))
	}
	b.WriteString(`---
{apiVersion: crd.antrea.io/v1beta1, kind: IPPool, metadata: {name: own}, spec: {ipRanges: [{cidr: 10.50.0.0/24}]}}
`)
	for i := range 2 + r.IntN(3) {
		kind := one("Deployment", "Deployment", "StatefulSet", "DaemonSet")
		host := r.IntN(6) == 0
		replicas := fmt.Sprintf("replicas: %d, ", 1+r.IntN(2))
		ports := one("{name: web, containerPort: 81}",
			"{name: web, containerPort: 81}", "{name: web, containerPort: 81}, {containerPort: 53, protocol: UDP}",
			"{containerPort: 82}")
		if kind == "DaemonSet" {
			replicas = ""
		}
		if host {
			ports = fmt.Sprintf("{name: web, containerPort: %d}", 90+i)
		}
		fmt.Fprintf(&b, `---
{apiVersion: apps/v1, kind: %s, metadata: {name: app%d}, spec: {%sselector: {matchLabels: {app: app%[2]d}},
  template: {metadata: {labels: {app: app%[2]d, tier: %[4]s}, annotations: {%s}},
    spec: {hostNetwork: %t, containers: [{name: c, image: x, ports: [%s]}]}}}}
`, kind, i, replicas, one("front", "front", "back"), one("", "", "", "ipam.antrea.io/ippools: own"), host, ports)
	}
	for i := range 4 + r.IntN(3) {
		fmt.Fprintf(&b, "---\n{apiVersion: v1, kind: Service, metadata: {name: svc%d}, spec: {%s%s%sselector: "+
			"{%s}, ports: [%s]}}\n",
			i, one("", "", "type: NodePort, ", "type: NodePort, externalTrafficPolicy: Local, "),
			one("", "", "internalTrafficPolicy: Local, ", "trafficDistribution: PreferClose, "),
			one("", "", "sessionAffinity: ClientIP, "), one("app: app0", "app: app1", "tier: front", "tier: front",
				"tier: front"),
			one("{port: 80, targetPort: 81}", "{port: 80, targetPort: 81}", "{port: 80, targetPort: web}", "{port: 81}",
				"{port: 53, protocol: UDP}"))
	}
	return b.String()
}

// Each verdict matches the result of dialling every pair many times, for any seed and any form of the input.
func TestGeneratedManifests(t *testing.T) {
	slow.Test(t) // its coverage check needs several seeds
	seen := map[string]bool{}
	for seed := range seeds() {
		manifests := generateManifests(seed)
		_, live := build(t, manifests, seed+1000)
		// A dump includes the node of each Pod, so each of its verdicts is certain.
		table := try(t, dump(t, live.World().Kube), seed)
		// With affinity, a client's address decides its endpoint. The table must cover every address that the client
		// could have, so the connections are made without affinity, which lets them reach each endpoint.
		_, spread := build(t, strings.ReplaceAll(manifests, "sessionAffinity: ClientIP, ", ""), seed+1000)
		for _, wrong := range contradictions(t, table, spread.World()) {
			t.Errorf("seed %d: %s\n%s\n%s", seed, wrong, table, manifests)
		}
		for _, r := range table.Rows {
			seen[string(r.Inside.Verdict)], seen["some"] = true, seen["some"] || r.Inside.Of > 0
			for _, c := range table.Clients {
				seen["except"] = seen["except"] || (r.From(c.Name).Text != r.Inside.Text &&
					strings.HasPrefix(r.To, "Service "))
			}
		}
		var objects []string
		for _, o := range manifest.Read([]byte(manifests)).Objects {
			objects = append(objects, string(o.JSON))
		}
		for form, text := range map[string]string{
			"JSON": strings.Join(objects, "\n"),
			"List": `{"apiVersion": "v1", "kind": "List", "items": [` + strings.Join(objects, ",") + "]}",
			"YAML": manifests,
		} {
			found := try(t, text, seed+1)
			if got, want := verdicts(found, found), verdicts(table, found); got != want {
				t.Errorf("seed %d, as %s: found\n%s\nwant\n%s\nof\n%s", seed, form, got, want, manifests)
			}
		}
	}
	for _, what := range []string{"reached", "unreached", "some", "except"} {
		if !seen[what] {
			t.Errorf("no cluster that was drawn has a case of %q", what)
		}
	}
}

// verdicts returns all cells of table, without the numbers of reasons. It omits the cells that depend on Pod placement
// in the table ofManifests.
func verdicts(table, ofManifests *format.Table) string {
	var b strings.Builder
	for i, r := range table.Rows {
		b.WriteString("\n" + r.To)
		cells := []format.Cell{r.Outside}
		for _, c := range table.Clients {
			if other := ofManifests.Rows[min(i,
				len(ofManifests.Rows)-1)].From(c.Name); other.Verdict != facts.Unknown ||
				!strings.Contains(ofManifests.Reasons[other.Reasons[0]-1], "internalTrafficPolicy: Local") {
				cells = append(cells, r.From(c.Name))
			}
		}
		for _, c := range cells {
			fmt.Fprint(&b, " | ", c.Verdict, " ", c.Failed, c.Of, c.As)
		}
	}
	return b.String()
}

// dump is what kubectl get -o yaml prints of a cluster.
func dump(t *testing.T, k *kube.Cluster) string {
	var items []runtime.Object
	for _, kind := range []kube.Kind{
		kube.KindNode, kube.KindNamespace, kube.KindIPPool, kube.KindPod, kube.KindDeployment, kube.KindStatefulSet,
		kube.KindDaemonSet, kube.KindService, kube.KindEndpointSlice,
	} {
		for _, o := range k.List(kind) {
			o = o.DeepCopyObject()
			meta := metav1.TypeMeta{APIVersion: kind.APIVersion(), Kind: string(kind)}
			o.GetObjectKind().SetGroupVersionKind(meta.GroupVersionKind())
			items = append(items, o)
		}
	}
	data, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": items})
	if err == nil {
		data, err = yaml.JSONToYAML(data)
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// contradictions dials every target from every Pod, and every node port from outside, and returns the results that
// contradict table. The switches choose endpoints by hash, so it dials each target often enough to hit every endpoint.
func contradictions(t *testing.T, table *format.Table, w *sim.World) (out []string) {
	var pods []*corev1.Pod
	for _, o := range w.Kube.List(kube.KindPod) {
		pods = append(pods, o.(*corev1.Pod))
	}
	of := func(workload string) []*corev1.Pod {
		return slices.DeleteFunc(slices.Clone(pods), func(p *corev1.Pod) bool {
			return p.OwnerReferences[0].Kind+" default/"+p.OwnerReferences[0].Name != workload
		})
	}
	answered := func(from *sim.Source, to netip.Addr, port int32, protocol corev1.Protocol, times int) (all bool) {
		all = true
		for i := 0; i < times && all; i++ {
			if err := w.Peek(func(probe func(sim.Flow) (sim.Result, error)) {
				r, err := probe(sim.Flow{From: from, To: to, Port: uint16(port), Proto: kube.ProtocolNumber(protocol)})
				all = err == nil && r.Verdict == sim.OK
			}); err != nil {
				t.Fatal(err)
			}
		}
		return all
	}
	compare := func(from string, r format.Row, c format.Cell, all bool) {
		if all != (c.Verdict != facts.Unreached) || c.Verdict == facts.Unknown {
			out = append(out, fmt.Sprintf("%s -> %s: found %s; all answered: %t", from, r.To, c.Text, all))
		}
	}
	for _, r := range table.Rows {
		o, _ := w.Kube.Get(kube.KindService, "default", strings.TrimPrefix(r.Object, "Service default/"))
		svc, _ := o.(*corev1.Service)
		times := 1
		for _, o := range w.Kube.List(kube.KindEndpointSlice) {
			if s := o.(*discoveryv1.EndpointSlice); svc != nil && s.Labels[discoveryv1.LabelServiceName] == svc.Name {
				times += 10 * len(s.Endpoints)
			}
		}
		for _, client := range table.Clients {
			all := true
			for _, p := range of(client.Workload) {
				from, err := w.PodSource("default/" + p.Name)
				switch {
				case err != nil || p.Status.PodIP == "":
				case svc != nil:
					port := svc.Spec.Ports[0]
					all = all && answered(from, netip.MustParseAddr(svc.Spec.ClusterIP), port.Port, port.Protocol,
						times)
				case r.Object == "":
					all = all && answered(from, w.Externals()[0].Addr(false), 8080, corev1.ProtocolTCP, 1)
				default:
					for _, to := range of(r.Object) {
						ip, _ := netip.ParseAddr(to.Status.PodIP)
						for _, port := range to.Spec.Containers[0].Ports {
							all = all && answered(from, ip, port.ContainerPort, port.Protocol, 1)
						}
					}
				}
			}
			compare(client.Name, r, r.From(client.Name), all)
		}
		if svc != nil && svc.Spec.Type == corev1.ServiceTypeNodePort {
			all := true
			port := svc.Spec.Ports[0]
			for _, n := range w.Nodes() {
				all = all && answered(w.ExternalSource(w.Externals()[0]), n.Transport(false), port.NodePort,
					port.Protocol, times)
			}
			compare("ext", r, r.Outside, all)
		}
	}
	return out
}
