package plan_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"towtank/internal/try/facts"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/lib/slow"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

var seeds = flag.Uint64("seeds", 12, "how many clusters TestFoldingKeepsVerdicts generates")

// generator writes manifests, or a dump, of a cluster with more nodes and replicas than folding keeps.
type generator struct {
	*rand.Rand
	strings.Builder
	nodes, apps int
	dumped      bool
	addresses   []string // of the dumped Pods
}

func (g *generator) oneOf(of ...string) string { return of[g.IntN(len(of))] }

// rarely returns one of the texts with probability 1/n, and otherwise "".
func (g *generator) rarely(n int, of ...string) string {
	if g.IntN(n) > 0 {
		return ""
	}
	return g.oneOf(of...)
}

func (g *generator) object(apiVersion, kind, format string, a ...any) {
	fmt.Fprintf(g, "---\n{apiVersion: %s, kind: %s, %s}\n", apiVersion, kind, fmt.Sprintf(format, a...))
}

func (g *generator) node(i int) {
	ready := "True"
	if g.dumped && g.IntN(15) == 0 {
		ready = "False"
	}
	g.object("v1", "Node", "metadata: {name: w%d, labels: {topology.kubernetes.io/zone: z%d, %s}}, "+
		"spec: {podCIDR: 10.244.%[1]d.0/24, %[4]s}, "+
		"status: {addresses: [{type: InternalIP, address: 192.168.0.1%[1]d}], "+
		"conditions: [{type: Ready, status: '%[5]s'}]}",
		i, i%2, g.rarely(8, "disk: ssd"), g.rarely(16, "taints: [{key: k, effect: NoSchedule}]"), ready)
}

func (g *generator) workload(i int) {
	labels := fmt.Sprintf("app: a%d, tier: %s", i, g.oneOf("front", "back"))
	kind := g.oneOf("Deployment", "Deployment", "StatefulSet", "DaemonSet")
	host := ""
	if g.dumped || kind == "DaemonSet" {
		host = g.rarely(4, "hostNetwork: true,")
	}
	port := "{name: web, containerPort: 81}"
	if host != "" {
		port = fmt.Sprintf("{name: web, containerPort: %d}", 90+i)
	} else if !g.dumped && g.IntN(8) == 0 {
		port = fmt.Sprintf("{name: web, containerPort: 81, hostPort: %d}", 70+i)
	}
	spec := host + " containers: [{name: c, image: x, ports: [" + port + "]}]"
	if g.dumped {
		g.pods(i, kind, labels, spec, host != "")
		return
	}
	apart := fmt.Sprintf("{topologyKey: %s, labelSelector: {matchLabels: {app: a%d}}}",
		g.oneOf("kubernetes.io/hostname", "topology.kubernetes.io/zone"), i)
	spec += g.rarely(4, ", nodeSelector: {disk: ssd}", ", nodeSelector: {topology.kubernetes.io/zone: z1}",
		", affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: ["+apart+"]}}")
	replicas := fmt.Sprintf("replicas: %s,", g.oneOf("1", "3", "4", "7"))
	if kind == "DaemonSet" {
		replicas = ""
	}
	g.object("apps/v1", kind, "metadata: {name: a%d}, spec: {%s selector: {matchLabels: {app: a%[1]d}}, "+
		"template: {metadata: {labels: {%[3]s}}, spec: {%s}}}", i, replicas, labels, spec)
}

func (g *generator) pods(app int, kind, labels, spec string, host bool) {
	nodes := g.Perm(g.nodes)
	if kind != "DaemonSet" {
		nodes = nodes[:1+g.IntN(4)]
	}
	if !host && g.IntN(4) == 0 {
		nodes = append(nodes, nodes[0])
	}
	for i, n := range nodes {
		address := fmt.Sprintf("10.244.%d.%d", n, 10+len(g.addresses))
		all := labels
		if host {
			address = fmt.Sprint("192.168.0.1", n)
		}
		if kind == "StatefulSet" {
			all += fmt.Sprintf(", apps.kubernetes.io/pod-index: '%d'", i)
		}
		g.addresses = append(g.addresses, address)
		g.object("v1", "Pod", "metadata: {name: a%d-%d, uid: u, labels: {%s}, "+
			"ownerReferences: [{kind: %s, name: a%[1]d}]}, spec: {nodeName: w%[5]d, %s}, status: {podIP: %s, %s}",
			app, i, all, kind, n, spec, address,
			g.rarely(8, "conditions: [{type: Ready, status: 'False'}]", "phase: Pending"))
	}
}

func (g *generator) selector() string {
	app := fmt.Sprint("app: a", g.IntN(g.apps))
	return g.oneOf(app, app, "tier: front", "tier: back") + g.rarely(10, ", apps.kubernetes.io/pod-index: '2'")
}

func (g *generator) peer() string {
	if g.nodes == 0 || g.IntN(5) > 0 {
		return "{podSelector: {matchLabels: {" + g.selector() + "}}}"
	}
	return "{ipBlock: {cidr: " + g.oneOf("10.244.0.0/16", "10.244.0.0/16", "10.244.4.0/22", "192.168.0.0/24",
		"192.168.0.15/32", "0.0.0.0/0, except: [10.244.5.0/28]") + "}}"
}

func generate(seed uint64) string {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), dumped: seed%2 == 0, apps: 4}
	if seed%6 != 1 {
		g.nodes = 7 + g.IntN(3)
	}
	for i := range g.nodes {
		g.node(i)
	}
	for i := range g.apps {
		g.workload(i)
	}
	for i := range 3 {
		g.object("v1", "Service", "metadata: {name: s%d}, spec: {%s %s selector: {%s}, "+
			"ports: [{port: 80, targetPort: web}]}",
			i,
			g.oneOf("", "", "", "type: NodePort,", "type: NodePort,", "type: NodePort, externalTrafficPolicy: Local,"),
			g.rarely(10, "internalTrafficPolicy: Local,", "trafficDistribution: PreferClose,"), g.selector())
		g.object("networking.k8s.io/v1", "NetworkPolicy", "metadata: {name: p%d}, "+
			"spec: {podSelector: {matchLabels: {%s}}, %s: [%s, %s]}]}",
			i, g.selector(), g.oneOf("ingress: [{from", "policyTypes: [Egress], egress: [{to"), g.peer(), g.peer())
	}
	if g.dumped && g.IntN(3) == 0 {
		g.object("v1", "Service", "metadata: {name: manual}, spec: {ports: [{port: 80}]}")
		g.object("v1", "Endpoints", "metadata: {name: manual}, subsets: [{addresses: [{ip: %s}], ports: [{port: 81}]}]",
			g.oneOf(g.addresses...))
	}
	if g.nodes > 0 && g.IntN(4) == 0 {
		g.object("policy.networking.k8s.io/v1beta1", "ClusterNetworkPolicy", "metadata: {name: c}, "+
			"spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, "+
			"egress: [{action: Deny, to: [{nodes: {matchLabels: {disk: ssd}}}]}]}")
	}
	return g.String()
}

// simulationResult holds the verdicts and the size of a simulated cluster.
type simulationResult struct {
	verdicts    map[string]facts.Verdict
	pods, nodes int
}

func simulate(t *testing.T, p *plan.Plan, err error) simulationResult {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	live, err := reach.Build(p, 1)
	if err != nil {
		t.Fatal(err)
	}
	s := simulationResult{
		verdicts: map[string]facts.Verdict{},
		pods:     len(live.World().Kube.List(kube.KindPod)),
		nodes:    len(live.World().Nodes()),
	}
	table, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range table.Rows {
		to := r.To
		if r.Object != "" && !strings.HasPrefix(to, "Service ") {
			to = r.Object
		}
		s.verdicts["outside -> "+to] = r.Outside.Verdict
		for _, c := range table.Clients {
			s.verdicts[c.Workload+" -> "+to] = r.From(c.Name).Verdict
		}
	}
	return s
}

func TestFoldingKeepsVerdicts(t *testing.T) {
	slow.Test(t)
	fewerPods := 0
	fewerNodes := 0
	for seed := range *seeds {
		file := lang.Manifest{Name: fmt.Sprint("seed ", seed), Data: []byte(generate(seed))}
		p, err := plan.New("", file)
		whole := simulate(t, p, err)
		p, err = plan.FoldedAlways(file)
		folded := simulate(t, p, err)
		var wrong []string
		both := maps.Clone(whole.verdicts)
		maps.Copy(both, folded.verdicts)
		for _, cell := range slices.Sorted(maps.Keys(both)) {
			if got, want := folded.verdicts[cell], whole.verdicts[cell]; got != want {
				wrong = append(wrong, fmt.Sprintf("%s: found %q, want %q", cell, got, want))
			}
		}
		counted := folded.pods
		for id := range p.Objects {
			counted += p.Workload(id).Folded
		}
		if counted != whole.pods {
			wrong = append(wrong, fmt.Sprintf("the Pods stand for %d, want %d", counted, whole.pods))
		}
		if len(wrong) > 0 {
			t.Errorf("seed %d:\n%s\n%s", seed, strings.Join(wrong, "\n"), file.Data)
		}
		fewerPods += min(1, whole.pods-folded.pods)
		fewerNodes += min(1, whole.nodes-folded.nodes)
	}
	t.Logf("of %d clusters, %d have fewer Pods and %d fewer nodes", *seeds, fewerPods, fewerNodes)
	if fewerPods == 0 || fewerNodes == 0 {
		t.Error("nothing was folded")
	}
}

// The kept Pods do not fit into the original Pod CIDRs of three nodes. The policy's ipBlock must still contain all of
// them after folding widens the CIDRs.
func TestFoldedNodesHaveRoomForTheirPods(t *testing.T) {
	g := &generator{}
	const nodes, apps = 12, 140
	for i := range nodes {
		g.object("v1", "Node", "metadata: {name: w%d}, spec: {podCIDR: 10.244.%[1]d.0/26}", i)
	}
	for i := range 3 * apps {
		g.object("v1", "Pod", "metadata: {name: p%d, labels: {app: a%d}, "+
			"ownerReferences: [{kind: StatefulSet, name: a%[2]d}]}, spec: {nodeName: w%d, "+
			"containers: [{name: c, image: x}]}, status: {podIP: 10.244.%[3]d.%d}", i, i/3, i%nodes, 2+i/nodes)
	}
	g.object("networking.k8s.io/v1", "NetworkPolicy", "metadata: {name: p}, "+
		"spec: {podSelector: {matchLabels: {app: a0}}, ingress: [{from: [{ipBlock: {cidr: 10.244.0.0/20}}]}]}")
	p, err := plan.NewFolded(plan.Real{}, "", lang.Manifest{Name: "in", Data: []byte(g.String())})
	s := simulate(t, p, err)
	if s.pods != 2*apps || s.nodes != 3 {
		t.Errorf("found %d Pods on %d nodes, want %d on 3", s.pods, s.nodes, 2*apps)
	}
	reached := 0
	for cell, verdict := range s.verdicts {
		if !strings.HasPrefix(cell, "StatefulSet ") || !strings.Contains(cell, "-> StatefulSet ") ||
			verdict == facts.None {
			continue
		}
		reached++
		if verdict != facts.Reached {
			t.Fatalf("%s: found %s", cell, verdict)
		}
	}
	if reached != apps*(apps-1) {
		t.Errorf("found %d connections between workloads, want %d", reached, apps*(apps-1))
	}
}
