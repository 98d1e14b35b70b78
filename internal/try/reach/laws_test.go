package reach_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/checks"
	"towtank/internal/try/format"
	"towtank/internal/try/reach"
	"towtank/lib/slow"
	"towtank/sim/kube"
	"towtank/sim/netpol"
)

// The tests of this file check laws that the gate must obey for every input. testdata/mutants has bugs that they catch.

// generator writes an input with four workloads in two namespaces, and policies that open little.
type generator struct {
	objectGenerator
	// networks are the ipBlocks to choose from.
	networks []string
}

var (
	publicBlocks = []string{"{cidr: 198.51.100.0/24}", "{cidr: 0.0.0.0/0, except: [198.51.100.0/24]}"}
	// privateBlocks overlap the networks that the simulator gives to Pods, Services and nodes.
	privateBlocks = []string{"{cidr: 10.10.1.0/24}", "{cidr: 10.10.0.0/16}", "{cidr: 10.96.5.0/24}",
		"{cidr: 172.18.0.0/24}", "{cidr: 0.0.0.0/0, except: [10.10.1.0/24, 10.10.2.0/24, 10.10.3.0/24]}"}

	lawWorkloads = []string{"alpha/w0", "alpha/w1", "alpha/w2", "omega/w3"}
	// lawPorts has a port from each range that the generated rules distinguish. Every workload declares 80.
	lawPorts = []uint16{1, 21, 22, 23, 69, 70, 79, 80, 81, 90, 91, 443, 444, 65535}
)

func newGenerator(seed uint64, networks []string) generator {
	return generator{objectGenerator{rand.New(rand.NewPCG(seed, 59))}, networks}
}

func (g generator) podSelector() string {
	return g.pick("{}", "{matchLabels: {app: w0}}", "{matchLabels: {app: w1}}", "{matchLabels: {app: w3}}",
		"{matchLabels: {tier: front}}", "{matchExpressions: [{key: tier, operator: NotIn, values: [front]}]}")
}

func (g generator) namespaceSelector() string {
	return g.pick("{}", "{}", "{matchLabels: {team: red}}", "{matchLabels: {kubernetes.io/metadata.name: omega}}",
		"{matchExpressions: [{key: team, operator: DoesNotExist}]}")
}

func (g generator) rules(peers string) string {
	return g.repeat(2, func() string {
		peer := g.pick("{podSelector: "+g.podSelector()+"}", "{ipBlock: "+g.pick(g.networks...)+"}",
			"{namespaceSelector: "+g.namespaceSelector()+", podSelector: "+g.podSelector()+"}")
		return fmt.Sprintf("{%s: [%s], ports: [%s]}", peers, g.pick(peer, peer, peer, peer, peer, ""),
			g.pick("", "{port: 80}", "{port: web}", "{port: 22}", "{port: 70, endPort: 90}", "{port: 443}"))
	})
}

func (g generator) clusterRules(peers string) string {
	return g.repeat(2, func() string {
		return fmt.Sprintf("{action: %s, %s: [{pods: {namespaceSelector: %s, podSelector: %s}}]%s}",
			g.pick("Accept", "Deny", "Deny", "Pass"), peers, g.namespaceSelector(), g.podSelector(),
			g.pick("", ", protocols: [{tcp: {destinationPort: {number: 22}}}]"))
	})
}

func (g generator) input() string {
	text := object("v1", "Namespace", "alpha", "") + object("v1", "Namespace", "omega, labels: {team: red}", "")
	for _, w := range lawWorkloads {
		namespace, name, _ := strings.Cut(w, "/")
		meta := name + ", namespace: " + namespace
		text += object("apps/v1", "Deployment", meta, fmt.Sprintf("spec: {selector: {matchLabels: {app: %s}}, "+
			"template: {metadata: {labels: {app: %[1]s, tier: %s}}, spec: {containers: [{name: c, image: x, "+
			"ports: [{name: web, containerPort: 80}]}]}}}", name, g.pick("front", "back")))
		text += object("v1", "Service", meta, "spec: {selector: {app: "+name+"}, ports: [{port: 80}]}")
		if g.IntN(5) > 0 {
			text += object("networking.k8s.io/v1", "NetworkPolicy", meta, fmt.Sprintf("spec: {podSelector: "+
				"{matchLabels: {app: %s}}, policyTypes: [%s], ingress: %s, egress: %s}", name,
				g.pick("Ingress", "Ingress", "Ingress, Egress"), g.rules("from"), g.rules("to")))
		}
	}
	for i := range g.IntN(3) {
		text += object("policy.networking.k8s.io/v1beta1", "ClusterNetworkPolicy", fmt.Sprint("c", i), fmt.Sprintf(
			"spec: {tier: %s, priority: %d, subject: {pods: {namespaceSelector: {}, podSelector: %s}}, ingress: %s, "+
				"egress: %s}", g.pick("Admin", "Admin", "Baseline"), i, g.podSelector(), g.clusterRules("from"),
			g.clusterRules("to")))
	}
	return text + object("networking.k8s.io/v1", "Ingress", "site, namespace: alpha",
		"spec: {defaultBackend: {service: {name: w0, port: {number: 80}}}}")
}

// checkStrictly checks an input against a file as --strict does, but only with the checks of expectations. It fails the
// test if the packets contradict the sets.
func checkStrictly(t *testing.T, input, file string) *format.Table {
	t.Helper()
	p, live := build(t, input, 1)
	o := reach.Options{Plan: p, Expect: expectations(t, file), Checks: checks.Options{Strict: true}}
	for _, c := range checks.All() {
		if c.Run != nil && checks.CanTurnOff(c.ID) == nil && c.ID != "internal-disagreement" {
			o.Checks.Disabled = append(o.Checks.Disabled, c.ID)
		}
	}
	table, err := reach.Find(live, o)
	if err != nil || strings.Contains(fmt.Sprint(table.Warnings), "disagree") {
		t.Fatalf("%v\n%s\n%s", err, table, input)
	}
	return table
}

// oracle returns the Pods of input, and a function that reports whether the reference model lets one Pod reach another
// on a TCP port.
func oracle(t *testing.T, input string) (pods []*corev1.Pod, allows func(from, to *corev1.Pod, port uint16) bool) {
	_, live := build(t, input, 1)
	state := netpol.Read(live.World().Kube)
	for _, o := range live.World().Kube.List(kube.KindPod) {
		pods = append(pods, o.(*corev1.Pod))
	}
	end := func(p *corev1.Pod) netpol.End {
		return netpol.End{Addr: netip.MustParseAddr(p.Status.PodIP), Pod: p.Namespace + "/" + p.Name}
	}
	return pods, func(from, to *corev1.Pod, port uint16) bool {
		c := netpol.Connection{From: end(from), To: end(to), Proto: corev1.ProtocolTCP, Port: port}
		return state.Judge(netpol.Egress, c).Allow && state.Judge(netpol.Ingress, c).Allow
	}
}

func nameOf(p *corev1.Pod) string { return p.Namespace + "/" + p.Labels["app"] }

// A line with a range is met exactly if the reference model agrees on every port of the range. The table is found with
// packets on port 80, so this compares all three.
func TestLawSetsPacketsAndModelAgree(t *testing.T) {
	t.Parallel()
	seen := map[string]int{}
	for seed := range 5 * seeds() {
		g := newGenerator(seed, publicBlocks)
		input := g.input()
		pods, allows := oracle(t, input)
		var lines []string
		var want []bool
		for _, from := range pods {
			for _, to := range pods {
				verb := g.pick("allow", "deny")
				first := lawPorts[g.IntN(8)]
				last := lawPorts[7+g.IntN(7)]
				if verb == "deny" && g.IntN(2) == 0 {
					last = first
				}
				met := !slices.ContainsFunc(lawPorts, func(port uint16) bool {
					return first <= port && port <= last && allows(from, to, port) != (verb == "allow")
				})
				if from != to {
					lines = append(lines, fmt.Sprintf("%s %s -> %s:%d-%d", verb, nameOf(from), nameOf(to), first, last))
					want = append(want, met)
					seen[fmt.Sprint(verb, met)]++
				}
			}
		}
		unmet := strings.Join(checkStrictly(t, input, strings.Join(lines, "\n")).Unmet, "\n")
		for i, line := range lines {
			if strings.Contains(unmet, fmt.Sprintf("needs.txt:%d:", i+1)) == want[i] {
				t.Fatalf("seed %d: %s: want met=%t\n%s\n%s", seed, line, want[i], unmet, input)
			}
		}
	}
	if len(seen) != 4 {
		t.Errorf("not every verb was both met and unmet: %v", seen)
	}
}

// Each port at the end of a range, and beside it, is open exactly if the reference model says so.
func TestLawEachPortAgrees(t *testing.T) {
	t.Parallel()
	ends := 0
	for seed := range 3 * seeds() {
		input := newGenerator(seed, publicBlocks).input()
		pods, allows := oracle(t, input)
		var lines []string
		var open []bool
		for _, from := range pods {
			for _, to := range pods {
				if allows(from, to, 90) && !allows(from, to, 91) {
					ends++
				}
				for _, port := range lawPorts {
					lines = append(lines, fmt.Sprintf("deny %s -> %s:%d", nameOf(from), nameOf(to), port))
					open = append(open, from != to && allows(from, to, port))
				}
			}
		}
		unmet := strings.Join(checkStrictly(t, input, strings.Join(lines, "\n")).Unmet, "\n")
		for i, line := range lines {
			if strings.Contains(unmet, fmt.Sprintf("needs.txt:%d:", i+1)) != open[i] {
				t.Fatalf("seed %d: %s: want open=%t\n%s", seed, line, open[i], input)
			}
		}
	}
	if ends == 0 {
		t.Error("the end of no range has decided a verdict")
	}
}

// A line about workloads has the same result if one of them has no replicas.
func TestLawScalingToZeroChangesNoLine(t *testing.T) {
	slow.Test(t) // its coverage check needs several seeds
	t.Parallel()
	const running, idle = "{selector: {matchLabels: {app: w2}}", "{replicas: 0, selector: {matchLabels: {app: w2}}"
	seen := map[bool]int{}
	for seed := range 2 * seeds() {
		g := newGenerator(seed, publicBlocks)
		// Its Service would fail without endpoints, so that leads to another workload.
		input := strings.Replace(g.input(), "{selector: {app: w2}", "{selector: {app: w1}", 1)
		line := g.pick("allow ", "deny ") + g.pick("alpha/w2 -> omega/w3:80", "alpha/w* -> omega/w3:80",
			"omega/w3 -> alpha/w2:80", "alpha/w2 -> outside:443")
		want := checkStrictly(t, input, line).OK
		seen[want]++
		if got := checkStrictly(t, strings.Replace(input, running, idle, 1), line); got.OK != want {
			t.Fatalf("seed %d: %s: want met=%t: %s\n%s", seed, line, want, got.Unmet, input)
		}
	}
	if len(seen) != 2 {
		t.Errorf("lines did not both pass and fail: %v", seen)
	}
}

// If a line fails, so does each line with more clients, more targets or more ports.
func TestLawWideningNeverPasses(t *testing.T) {
	t.Parallel()
	failing := map[string]int{}
	for seed := range 6 * seeds() {
		g := newGenerator(seed, slices.Concat(publicBlocks, privateBlocks))
		input := g.input()
		order := g.Perm(len(lawWorkloads))
		from := lawWorkloads[order[0]]
		to := lawWorkloads[order[1]]
		ofNamespace := func(name string) string { return name[:strings.Index(name, "/")] + "/*" }
		verb := g.pick("deny", "deny", "allow")
		above := ""
		ports := []string{":80", ":70-90", ":1-65535"}
		if verb == "deny" {
			ports = []string{g.pick(":22", ":80", ":85", ":443"), ":22-443", ":1-65535", ""}
			above = g.pick("", "ignore */* -> "+to+":80\n")
		}
		steps := [3][]string{{from, ofNamespace(from), "*/*", "*"}, {to, ofNamespace(to), "*/*", "*"}, ports}
		if verb == "deny" && seed%2 == 1 {
			steps[0] = []string{g.pick("198.51.100.7", "203.0.113.0/24"), "192.0.0.0/3", "0.0.0.0/0", "outside", "*"}
		} else if seed%4 == 2 {
			steps[1] = []string{g.pick("198.51.100.7", "203.0.113.0/24"), "192.0.0.0/3", "outside", "*"}
		}
		failed := ""
		for {
			line := fmt.Sprintf("%s %s -> %s%s", verb, steps[0][0], steps[1][0], steps[2][0])
			if ok := checkStrictly(t, input, above+line).OK; ok && failed != "" {
				t.Fatalf("seed %d: after %q, %q fails and %q passes\n%s", seed, above, failed, line, input)
			} else if !ok {
				failed = line
				failing[verb]++
			}
			i := g.IntN(len(steps))
			for k := 0; k < len(steps) && len(steps[i]) == 1; k++ {
				i = (i + 1) % len(steps)
			}
			if len(steps[i]) == 1 {
				break
			}
			steps[i] = steps[i][1+g.IntN(len(steps[i])-1):]
		}
	}
	if len(failing) != 2 {
		t.Errorf("not every verb has failed: %v", failing)
	}
}

// outcomeOf returns all verdicts of a comparison of before and after, without the descriptive text.
func outcomeOf(t *testing.T, before, after string) string {
	table, changes := against(t, before, after, "")
	var out []string
	for _, r := range table.Rows {
		cells := fmt.Sprint(r.Outside.Verdict)
		for _, c := range table.Clients {
			cells += fmt.Sprint(" ", c.Workload, " ", r.From(c.Name).Verdict)
		}
		out = append(out, r.To+": "+cells)
	}
	for _, c := range changes.Changes {
		for _, from := range c.From {
			out = append(out, fmt.Sprint(c.What, " ", from, " -> ", c.To, " ", c.Network, " ", c.Port))
		}
	}
	return strings.Join(out, "\n")
}

// checkRenaming checks that applying replacements to the inputs applies them to the verdicts, and changes nothing else.
func checkRenaming(t *testing.T, networks []string, replacements ...string) {
	r := strings.NewReplacer(replacements...)
	sorted := func(text string) []string {
		return slices.Compact(slices.Sorted(slices.Values(strings.Split(text, "\n"))))
	}
	for seed := range 3 * seeds() {
		before := newGenerator(seed, networks).input()
		after := newGenerator(seed+1000, networks).input()
		want := sorted(r.Replace(outcomeOf(t, before, after)))
		got := sorted(outcomeOf(t, r.Replace(before), r.Replace(after)))
		for _, line := range slices.Concat(want, got) {
			if slices.Contains(want, line) != slices.Contains(got, line) {
				t.Fatalf("seed %d: %q (found: %t) is only on one side\n%s\nand then\n%s", seed, line,
					slices.Contains(got, line), before, after)
			}
		}
	}
}

func TestLawNamesOfNamespacesDoNotMatter(t *testing.T) {
	t.Parallel()
	checkRenaming(t, publicBlocks, "alpha", "hongkong-ingress", "omega", "traefik")
}

// Moving the networks of the rules is the same as moving those of the simulator.
func TestLawSimulatedNetworksDoNotMatter(t *testing.T) {
	t.Parallel()
	checkRenaming(t, privateBlocks, "10.10.", "10.50.", "10.96.", "10.60.", "172.18.", "172.20.")
}

// newNamespacePods returns Pods with every combination of the labels that selectors use, in namespaces with every
// combination.
func newNamespacePods() (text string) {
	for i, team := range []string{"", "team: red", "team: blue"} {
		text += object("v1", "Namespace", fmt.Sprintf("new%d, labels: {%s}", i, team), "")
		for k, app := range []string{"", "app: w0,", "app: w1,", "app: w3,"} {
			for m, tier := range []string{"", "tier: front", "tier: back"} {
				meta := fmt.Sprintf("p%d%d, namespace: new%d, labels: {%s %s}", k, m, i, app, tier)
				text += object("v1", "Pod", meta, "spec: {containers: [{name: c, image: x}]}")
			}
		}
	}
	return text
}

// A deny line for all clients passes only if the reference model lets no Pod of a new namespace through, and still
// passes when such Pods are there.
func TestLawDenyCoversPodsOfNewNamespaces(t *testing.T) {
	t.Parallel()
	seen := map[bool]int{}
	for seed := range 8 * seeds() {
		input := newGenerator(seed, publicBlocks).input()
		file := "ignore alpha/*, omega/*, outside -> */*\n"
		for _, w := range lawWorkloads {
			file += "deny * -> " + w + ":1-65535\n"
		}
		unmet := strings.Join(checkStrictly(t, input, file).Unmet, "\n")
		later := strings.Join(checkStrictly(t, input+newNamespacePods(), file).Unmet, "\n")
		pods, allows := oracle(t, input+newNamespacePods())
		for i, w := range lawWorkloads {
			to := pods[slices.IndexFunc(pods, func(p *corev1.Pod) bool { return nameOf(p) == w })]
			open := slices.ContainsFunc(pods, func(from *corev1.Pod) bool {
				return strings.HasPrefix(from.Namespace, "new") &&
					slices.ContainsFunc(lawPorts, func(port uint16) bool { return allows(from, to, port) })
			})
			place := fmt.Sprintf("needs.txt:%d:", i+2)
			passes := !strings.Contains(unmet, place)
			seen[passes]++
			if passes && (open || strings.Contains(later, place)) {
				t.Fatalf("seed %d: the deny for %s passes, but a new Pod gets through\n%s\n%s", seed, w, later, input)
			}
		}
	}
	if len(seen) != 2 {
		t.Errorf("lines did not both pass and fail: %v", seen)
	}
}

// A written file passes with --strict, and no longer does once a rule opens more ports.
func TestLawWrittenFilesAreExact(t *testing.T) {
	t.Parallel()
	for seed := range 3 * seeds() {
		before := newGenerator(seed, privateBlocks).input()
		after := newGenerator(seed, publicBlocks).input()
		for _, input := range []string{before, after} {
			file := checkStrictly(t, input, "#").Expectations()
			if table := checkStrictly(t, input, file); !table.OK {
				t.Fatalf("seed %d: %s %s\n%s\n%s", seed, table.Unmet, table.Warnings, file, input)
			}
		}
		wider := strings.Replace(after, "ports: [{port: web}]", "ports: []", 1)
		pods, was := oracle(t, after)
		_, is := oracle(t, wider)
		for _, from := range pods {
			for _, to := range pods {
				if was(from, to, 22) || !is(from, to, 22) {
					continue
				}
				if file := checkStrictly(t, after, "#").Expectations(); checkStrictly(t, wider, file).OK {
					t.Fatalf("seed %d: %s -> %s:22 was opened, and this passes:\n%s", seed, nameOf(from), nameOf(to),
						file)
				}
			}
		}
	}
}

// A large cluster is built without policies in its switches. It gets the verdicts that it would get with them.
func TestLawLargeClustersGetTheSameVerdicts(t *testing.T) {
	t.Parallel()
	// These policies select no Pod. With the replicas, they only make the input large.
	crowd := deployment("crowd", 110, "", "")
	idle := ""
	for i := range 101 {
		idle += object("networking.k8s.io/v1", "NetworkPolicy", fmt.Sprint("idle", i), "spec: {podSelector: "+
			"{matchExpressions: [{key: a, operator: Exists}, {key: a, operator: DoesNotExist}]}}")
	}
	for seed := range seeds() {
		input := crowd + newGenerator(seed, slices.Concat(publicBlocks, privateBlocks)).input()
		input = strings.ReplaceAll(input, "spec: {selector: {app: w", "spec: {type: NodePort, selector: {app: w")
		small, _ := build(t, input, 1)
		large, _ := build(t, input+idle, 1)
		if small.SwitchesIgnorePolicies || !large.SwitchesIgnorePolicies {
			t.Fatalf("seed %d: the inputs are built alike", seed)
		}
		want := try(t, input, 1)
		got := try(t, input+idle, 1)
		if verdicts(got, got) != verdicts(want, want) {
			t.Fatalf("seed %d: found%s\nwant%s\n%s", seed, verdicts(got, got), verdicts(want, want), input)
		}
	}
}
