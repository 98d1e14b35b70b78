package reach_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/internal/try/gate"
	"towtank/internal/try/reach"
	"towtank/lib/slow"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// objectGenerator generates the objects of an input at random. Each object is generated separately by its index, so
// that two inputs can differ in a few objects.
type objectGenerator struct{ *rand.Rand }

func (d objectGenerator) pick(of ...string) string { return of[d.IntN(len(of))] }

func (d objectGenerator) repeat(most int, each func() string) string {
	var list []string
	for range d.IntN(most + 1) {
		list = append(list, each())
	}
	return "[" + strings.Join(list, ", ") + "]"
}

func (d objectGenerator) pods() string {
	return d.pick("{}", "{matchLabels: {app: w0}}", "{matchLabels: {app: w1}}", "{matchLabels: {app: w2}}",
		"{matchLabels: {tier: front}}", "{matchLabels: {tier: back}}", "{matchLabels: {app: absent}}",
		"{matchExpressions: [{key: tier, operator: NotIn, values: [front]}]}",
		"{matchExpressions: [{key: app, operator: In, values: [w1, w3]}]}")
}

func (d objectGenerator) namespaces() string {
	return d.pick("{}", "{matchLabels: {team: red}}", "{matchLabels: {kubernetes.io/metadata.name: b}}",
		"{matchExpressions: [{key: team, operator: DoesNotExist}]}")
}

func (d objectGenerator) rule(peers string) func() string {
	return func() string {
		return fmt.Sprintf("{%s: %s, ports: %s}", peers, d.repeat(2, func() string {
			return d.pick("{podSelector: "+d.pods()+"}", "{namespaceSelector: "+d.namespaces()+"}",
				"{namespaceSelector: "+d.namespaces()+", podSelector: "+d.pods()+"}",
				"{ipBlock: "+d.pick("{cidr: 0.0.0.0/0}", "{cidr: 0.0.0.0/0, except: [198.51.100.0/24]}",
					"{cidr: 198.51.100.0/24}", "{cidr: 198.51.100.0/24, except: [198.51.100.0/26]}",
					"{cidr: 198.51.100.7/32}", "{cidr: 198.51.0.0/16}")+"}")
		}), d.repeat(2, func() string {
			return d.pick("{port: 80}", "{port: 443}", "{port: web}", "{port: 53, protocol: UDP}", "{protocol: UDP}",
				"{port: 400, endPort: 500}", "{port: 8080}")
		}))
	}
}

const (
	drawnWorkloads = 5
	drawnObjects   = 2 + drawnWorkloads + 4 + 1
)

func (d objectGenerator) object(i int) string {
	switch namespace := []string{"a", "a", "b"}[i%3]; {
	case i < 2:
		return fmt.Sprintf("---\n{apiVersion: v1, kind: Namespace, metadata: {name: %c, labels: {%s}}}\n", 'a'+i,
			d.pick("", "team: red", "team: blue"))
	case i < 2+drawnWorkloads:
		if i-2 == drawnWorkloads-1 && d.IntN(2) == 0 {
			return ""
		}
		return fmt.Sprintf(`---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: w%d, namespace: %s}, spec: {replicas: %d,
  selector: {matchLabels: {app: w%[1]d}}, template: {metadata: {labels: {app: w%[1]d, tier: %[4]s}},
    spec: {containers: [{name: c, image: x, ports: [%s]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: w%[1]d, namespace: %[2]s},
  spec: {selector: {app: w%[1]d}, ports: [{port: 1, targetPort: web}]}}
`, i-2, namespace, 1+i%2, d.pick("front", "back"), []string{"{name: web, containerPort: 80}",
			"{name: web, containerPort: 443}, {containerPort: 53, protocol: UDP}",
			"{name: web, containerPort: 8080}"}[i%3])
	case d.IntN(4) == 0:
		return ""
	case i < drawnObjects-1:
		return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p%d, namespace: %s},
  spec: {podSelector: %s, policyTypes: [%s], ingress: %s, egress: %s}}
`, i, namespace, d.pods(), d.pick("Ingress", "Ingress", "Egress", "Ingress, Egress"), d.repeat(2, d.rule("from")),
			d.repeat(2, d.rule("to")))
	}
	rule := func(peers string, more ...string) func() string {
		return func() string {
			return fmt.Sprintf("{action: %s, %s: [%s]%s}", d.pick("Accept", "Deny", "Pass"), peers,
				d.pick(append(more, "{namespaces: "+d.namespaces()+"}",
					"{pods: {namespaceSelector: "+d.namespaces()+", podSelector: "+d.pods()+"}}")...),
				d.pick("", ", protocols: [{tcp: {destinationPort: {number: 443}}}]"))
		}
	}
	return fmt.Sprintf(`---
{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: all},
  spec: {tier: %s, priority: 1, subject: {namespaces: %s}, ingress: %s, egress: %s}}
`, d.pick("Admin", "Baseline"), d.namespaces(), d.repeat(2, rule("from")),
		d.repeat(2, rule("to", "{networks: [198.51.100.0/25]}")))
}

func generatePair(seed uint64) (before, after string) {
	d := objectGenerator{rand.New(rand.NewPCG(seed, 42))}
	objects := make([]string, drawnObjects)
	for i := range objects {
		objects[i] = d.object(i)
	}
	before = strings.Join(objects, "")
	for range 1 + d.IntN(3) {
		i := drawnObjects - 1 - min(d.IntN(drawnObjects), d.IntN(drawnObjects))
		objects[i] = d.object(i)
	}
	return before, strings.Join(objects, "")
}

// withUnrelatedPod lists the objects of a cluster, plus a Pod in a namespace that the input does not have.
type withUnrelatedPod struct{ *kube.Cluster }

const stranger = "a Pod in another namespace (assumed)"

func (w withUnrelatedPod) List(kind kube.Kind) []runtime.Object {
	more := map[kube.Kind][]runtime.Object{
		kube.KindNamespace: {&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "far",
			Labels: map[string]string{corev1.LabelMetadataName: "far"}}}},
		kube.KindPod: {&corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "far", Name: "far"},
			Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: "10.10.9.9"}}}}},
	}
	return slices.Concat(w.Cluster.List(kind), more[kind])
}

// connection is a connection for the reference model to evaluate. An address is set if that end is outside the cluster.
type connection struct {
	from, to string
	outside  netip.Addr
	port     uint16
	protocol corev1.Protocol
}

// The sample addresses and ports lie on both sides of every boundary that the generated rules can have.
var (
	sampleAddresses = strings.Fields("8.8.8.8 198.51.3.3 198.51.100.3 198.51.100.7 198.51.100.70 198.51.100.200")
	samplePorts     = []uint16{1, 53, 80, 399, 400, 443, 444, 500, 501, 8080, 65535}
)

// judge evaluates every pair of Pods, and the sample outside addresses, with the reference model.
func judge(k *kube.Cluster) map[connection]bool {
	api := withUnrelatedPod{k}
	out := map[connection]bool{}
	state := netpol.Read(api)
	end := func(p *corev1.Pod) (string, netpol.End) {
		e := netpol.End{Addr: netpol.Addresses(p)[0], Pod: p.Namespace + "/" + p.Name}
		if p.Namespace == "far" {
			return stranger, e
		}
		return "Deployment " + p.Namespace + "/" + p.Labels["app"], e
	}
	note := func(key connection, from, to netpol.End) {
		c := netpol.Connection{From: from, To: to, Proto: key.protocol, Port: key.port}
		out[key] = state.Judge(netpol.Egress, c).Allow && state.Judge(netpol.Ingress, c).Allow
	}
	for _, o := range api.List(kube.KindPod) {
		p := o.(*corev1.Pod)
		name, own := end(p)
		for _, port := range kube.ServedPorts(p) {
			for _, o := range api.List(kube.KindPod) {
				if client, from := end(o.(*corev1.Pod)); from != own {
					note(connection{from: client, to: "Pods of " + name, port: port.Port, protocol: port.Protocol},
						from, own)
					if port.Name == "web" {
						note(connection{from: client, to: "Service " + p.Namespace + "/" + p.Labels["app"] + ":1/tcp",
							port: port.Port, protocol: port.Protocol}, from, own)
					}
				}
			}
		}
		for _, text := range sampleAddresses {
			a := netip.MustParseAddr(text)
			for _, port := range kube.ServedPorts(p) {
				note(connection{"", "Pods of " + name, a, port.Port, port.Protocol}, netpol.End{Addr: a}, own)
			}
			for _, port := range samplePorts {
				for _, protocol := range []corev1.Protocol{corev1.ProtocolTCP, corev1.ProtocolUDP} {
					note(connection{name, "outside the cluster", a, port, protocol}, own, netpol.End{Addr: a})
				}
			}
		}
	}
	return out
}

// changeCovers reports whether change, for its client from, describes the connection c.
func changeCovers(change gate.Change, from string, c connection) bool {
	within := func(network string) bool {
		p, err := netip.ParsePrefix(network)
		return err == nil && p.Contains(c.outside)
	}
	var first, last uint16
	numbers, protocol, _ := strings.Cut(change.Port, "/")
	if n, _ := fmt.Sscanf(numbers, "%d-%d", &first, &last); n == 1 {
		last = first
	}
	return change.To == c.to && (from == c.from || (c.from == "" && within(from))) &&
		(change.Network == "" || within(change.Network)) &&
		(change.Port == "" || (first <= c.port && c.port <= last && strings.EqualFold(protocol, string(c.protocol))))
}

// The changes that --against reports match the reference model: no loss or gain is missed, and none is invented.
func TestAgainstAgreesWithTheReferenceModel(t *testing.T) {
	seen := map[string]int{}
	for seed := range 3 * seeds() {
		before, after := generatePair(seed)
		earlier, old := build(t, before, seed)
		p, now := build(t, after, seed)
		was := judge(old.World().Kube)
		is := judge(now.World().Kube)
		_, changes, err := reach.Compare(old, now, earlier, reach.Options{Plan: p})
		if err != nil {
			t.Fatal(err)
		}
		clients := map[string]bool{}
		targets := map[string]bool{}
		stays := map[string]bool{"": true}
		want := map[string][]connection{}
		for c := range is {
			stays[c.from] = true
		}
		for _, side := range []map[connection]bool{was, is} {
			for c := range maps.Keys(side) {
				clients[c.from] = true
				targets[c.to] = true
				if was[c] != is[c] && stays[c.from] {
					what := map[bool]string{true: gate.Lost, false: gate.Gained}[was[c]]
					want[what] = append(want[what], c)
				}
			}
		}
		var wrong []string
		for what, list := range want {
			for _, c := range list {
				seen[what+" "+c.to[:3]]++
				// An address that no rule names is no client of a Pod: it has no route there.
				if c.from == "" && !isSingledOut(c, was, is) {
					continue
				}
				if !slices.ContainsFunc(changes.Changes, func(change gate.Change) bool {
					return change.What == what &&
						slices.ContainsFunc(change.From, func(from string) bool {
							return changeCovers(change, from, c)
						})
				}) {
					wrong = append(wrong, fmt.Sprint("not told as ", what, ": ", c))
				}
			}
		}
		for _, change := range changes.Changes {
			for _, from := range change.From {
				_, err := netip.ParsePrefix(from)
				if !targets[change.To] || (!clients[from] && err != nil) || (change.What == gate.Unsure &&
					undeclared(change)) {
					continue
				}
				isCovered := func(c connection) bool { return changeCovers(change, from, c) }
				if !slices.ContainsFunc(want[change.What], isCovered) {
					wrong = append(wrong, "made up: "+from+" in "+change.String())
				}
			}
		}
		if len(want[gate.Lost]) == 0 {
			seen["no loss"]++
		}
		if len(wrong) > 0 {
			slices.Sort(wrong)
			t.Fatalf("seed %d:\n%s\n\n%s\nbefore:\n%s\nafter:\n%s", seed,
				strings.Join(wrong[:min(len(wrong), 5)], "\n"),
				changes, before, after)
		}
	}
	for _, kind := range []string{"lost Pod", "lost Ser", "lost out", "gained Pod", "gained Ser", "gained out",
		"no loss"} {
		if seen[kind] == 0 {
			t.Errorf("no pair that was drawn has a case of %q", kind)
		}
	}
}

// isSingledOut reports whether the rules of a Pod treat the outside client of c differently from 8.8.8.8.
func isSingledOut(c connection, was, is map[connection]bool) bool {
	other := c
	other.outside = netip.MustParseAddr(sampleAddresses[0])
	return was[c] != was[other] || is[c] != is[other]
}

func undeclared(change gate.Change) bool {
	return slices.ContainsFunc(change.Reasons, func(why string) bool { return strings.Contains(why, "do not declare") })
}

// An expectations file that try writes is met by its input, and by no input that has lost one of the connections.
func TestWrittenExpectationsAreMet(t *testing.T) {
	slow.Test(t) // its coverage check needs several seeds
	caught := 0
	for seed := range seeds() {
		before, after := generatePair(seed)
		file := expecting(t, before, "# nothing").Expectations()
		// Of these inputs, only the address of the API server is not known.
		ignored := regexp.MustCompile(`(?m)^ignore .*[^r]$`).MatchString(file)
		if table := expecting(t, before, file); !table.OK || ignored {
			t.Fatalf("seed %d: %s\n%s\n%s", seed, strings.Join(table.Unmet, "\n"), file, before)
		}
		_, changes := against(t, before, after, "")
		if slices.ContainsFunc(changes.Changes, func(c gate.Change) bool {
			return c.What == gate.Lost && strings.HasPrefix(c.From[0], "Deployment ") &&
				!strings.Contains(c.To, "assumed")
		}) {
			caught++
			if expecting(t, after, file).OK {
				t.Errorf("seed %d: the file is met after\n%s\n%s", seed, changes, file)
			}
		}
	}
	if caught == 0 {
		t.Error("no pair that was drawn loses a connection")
	}
}
