package fuzz

import (
	"fmt"
	"slices"
	"strings"

	"towtank/agent/config"
)

// policyProfile names the fuzzing profile in which every scenario has network policies. policyPercent is the percentage
// of scenarios that have policies in most other profiles.
const (
	policyProfile = "policies"
	policyPercent = 40
)

// maxPolicies limits the combined number of NetworkPolicies and ClusterNetworkPolicies that the random actions keep at
// once.
const maxPolicies = 6

var policyActions = []action{
	{topicPolicies, 4, objectStream, func(g *generator) bool { return len(g.policies) < maxPolicies },
		(*generator).policyApply},
	{topicPolicies, 4, objectStream, (*generator).hasPolicy,
		func(g *generator) { g.policyWrite(pick(g, g.policies...)) }},
	{topicPolicies, 3, objectStream, (*generator).hasPolicy, (*generator).policyDelete},
	{topicPolicies, 3, objectStream, (*generator).hasPod, func(g *generator) {
		g.add(`patch pod %s {"metadata":{"labels":{"%s":%s}}}`, g.anyPod(), pick(g, "app", "tier"),
			pick(g, `"web"`, `"db"`, "null"))
	}},
	{topicPolicies, 1.5, objectStream, nil, func(g *generator) {
		g.add("namespace %s team=%s", pick(g, "default", "shop"), pick(g, "x", "y"))
	}},
	{topicPolicies, 1, faultStream, func(g *generator) bool { return g.weights[topicWatches] > 0 }, func(g *generator) {
		if n := g.anyNode(); !g.watchFaults[n] {
			g.add("watch %s %s %s", n, pick(g, "hold", "close", "lag"),
				pick(g, "networkpolicy", "clusternetworkpolicy"))
			g.watchFaults[n] = true
		}
	}},
}

func (g *generator) hasPolicy() bool { return len(g.policies) > 0 }

// choosePolicies decides whether the scenario has network policies, and whether the agents enforce, audit or ignore
// them.
func (g *generator) choosePolicies() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(policyStream)
	always := g.cfg.Profile == policyProfile || g.cfg.Profile == SweepProfile
	if !always && !g.chance(policyPercent) {
		g.keepsAntrea = g.usesAntrea && g.chance(60)
		if g.keepsAntrea {
			g.add("option networkPolicy=%s", pick(g, config.PolicyAudit, config.PolicyOff))
		}
		return
	}
	g.weights[topicPolicies] = pick(g, 0.5, 1, 2)
	g.usesClusterPolicies = g.chance(65)
	// An agent that does not enforce policies refuses to take a node over from Antrea.
	if !always && g.chance(10) && !g.usesAntrea {
		g.add("option networkPolicy=%s", pick(g, config.PolicyAudit, config.PolicyOff))
	}
}

func (g *generator) usesPolicies() bool { return g.weights[topicPolicies] > 0 }

// firstPolicies adds up to three random policies during setup, if the scenario uses policies. It may also add a policy
// that allows the test traffic of the canary Pods, which must never lose packets. That policy selects peers by label,
// so it depends on the agents' watches.
func (g *generator) firstPolicies() {
	if !g.usesPolicies() {
		return
	}
	g.reseed(policyStream)
	if g.hasCanaries && g.chance(70) {
		g.apply("canary-policy", `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: canary, namespace: canary}
spec:
  podSelector: {}
  ingress: [{from: [{podSelector: {}}]}, {ports: [{port: 8080}]}]
  egress: [{to: [{podSelector: {}}, {ipBlock: {cidr: 172.18.0.0/16}}, {ipBlock: {cidr: "fd00:18::/64"}}]}]
`)
	}
	for range g.between(0, 3) {
		g.reseed(policyStream)
		g.policyApply()
	}
}

// namedPod creates a Pod with named ports. The same name may have different numbers and protocols in different Pods.
func (g *generator) namedPod(key string, p *pod) {
	namespace, name, _ := strings.Cut(key, "/")
	names := []string{"http", "dns", "alt"}
	if g.chance(40) {
		g.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	}
	sidecar := ""
	if g.chance(25) {
		sidecar = "{name: s, image: s, restartPolicy: Always, ports: [{name: side, containerPort: 7070}]}"
	}
	g.apply("pod", fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s, labels: {app: %s}}
spec:
  nodeName: %s
  initContainers: [%s]
  containers:
  - name: c
    image: c
    ports:
    - {name: %s, containerPort: 8080}
    - {name: %s, containerPort: 8080, protocol: UDP}
    - {name: %s, containerPort: %d, protocol: %s}
`, name, namespace, p.app, p.node, sidecar, names[0], names[1], names[2], pick(g, 8081, 9090),
		pick(g, "TCP", "TCP", "SCTP")))
	g.add("advance 1ms") // later steps can refer to the Pod only after its kubelet has seen it
}

// policyApply creates a random NetworkPolicy or ClusterNetworkPolicy. It picks the name from a small set, so that the
// names of deleted policies are reused.
func (g *generator) policyApply() {
	var policy string
	for policy == "" || slices.Contains(g.policies, policy) {
		policy = fmt.Sprintf("networkpolicy %s/np%d", pick(g, "default", "default", "shop"), g.rng.IntN(maxPolicies))
		if g.usesClusterPolicies && g.chance(45) {
			policy = fmt.Sprintf("clusternetworkpolicy cnp%d", g.rng.IntN(maxPolicies))
		}
	}
	g.policies = append(g.policies, policy)
	g.policyWrite(policy)
}

func (g *generator) policyDelete() {
	policy := pick(g, g.policies...)
	g.add("delete %s", policy)
	g.policies = remove(g.policies, policy)
}

// yamlList returns the YAML "field: [{…}, …]" with minItems to maxItems elements, each generated by newItem. It returns
// "" for zero elements.
func (g *generator) yamlList(field string, minItems, maxItems int, newItem func() string) string {
	var items []string
	for range g.between(minItems, maxItems) {
		items = append(items, "{"+newItem()+"}")
	}
	if len(items) == 0 {
		return ""
	}
	return field + ": [" + strings.Join(items, ", ") + "]"
}

// joinNonEmpty joins the given strings with the separator, and skips empty strings.
func joinNonEmpty(separator string, all ...string) string {
	return strings.Join(remove(all, ""), separator)
}

// policyWrite applies a random spec to the given policy. The argument is "networkpolicy NAMESPACE/NAME" or
// "clusternetworkpolicy NAME".
func (g *generator) policyWrite(policy string) {
	_, key, _ := strings.Cut(policy, " ")
	namespace, name, namespaced := strings.Cut(key, "/")
	if !namespaced {
		g.clusterPolicyWrite(key)
		return
	}
	rules := func(direction, peers string) string {
		return g.yamlList(direction, 0, 2, func() string {
			return joinNonEmpty(", ", g.yamlList(peers, pick(g, 0, 1, 1), 2, g.peer),
				g.yamlList("ports", 0, pick(g, 0, 2), g.policyPort))
		})
	}
	types := pick(g, "", "policyTypes: [Ingress]", "policyTypes: [Egress]", "policyTypes: [Ingress, Egress]")
	g.apply(name, fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"+
		"metadata: {name: %s, namespace: %s}\nspec:\n  %s\n", name, namespace,
		joinNonEmpty("\n  ", "podSelector: "+g.podSelector(), types, rules("ingress", "from"), rules("egress", "to"))))
}

func (g *generator) podSelector() string {
	return pick(g, "{}", "{}", "{matchLabels: {app: web}}", "{matchLabels: {app: api}}", "{matchLabels: {app: db}}",
		"{matchLabels: {app: web, tier: db}}", "{matchExpressions: [{key: app, operator: In, values: [web, db]}]}",
		"{matchExpressions: [{key: app, operator: NotIn, values: [db]}]}",
		"{matchExpressions: [{key: tier, operator: Exists}]}",
		"{matchExpressions: [{key: tier, operator: DoesNotExist}]}")
}

// namespaceSelector returns a random namespace selector in YAML. If mayMatchCanary is false, the selector never matches
// the namespace "canary", whose Pods must not lose packets.
func (g *generator) namespaceSelector(mayMatchCanary bool) string {
	if mayMatchCanary && g.chance(35) {
		return pick(g, "{}", "{}", "{matchExpressions: [{key: team, operator: NotIn, values: [x]}]}")
	}
	return pick(g, "{matchLabels: {team: x}}", "{matchExpressions: [{key: team, operator: Exists}]}",
		"{matchLabels: {kubernetes.io/metadata.name: default}}",
		"{matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [canary]}]}")
}

// ipBlock returns a random CIDR and zero or more smaller CIDRs inside it, all quoted for YAML. The outer CIDR covers
// one of the following: Pods, an IPPool, Services, the nodes' subnet, an external host, or all addresses.
func (g *generator) ipBlock() (network string, inside []string) {
	blocks := [][]string{
		{"0.0.0.0/0", "10.10.0.0/16", "172.18.0.101/32", "10.10.2.0/24"},
		{"10.10.0.0/16", "10.10.1.0/24", "10.10.2.2/31"},
		{"10.10.1.2/32"}, {"10.10.2.1/32"}, {"10.10.0.0/26", "10.10.0.16/28"}, {"10.50.0.0/24", "10.50.0.2/32"},
		{"172.18.0.0/16", "172.18.0.12/32", "172.18.0.96/27"}, {"172.18.0.101/32"}, {"10.96.0.0/16"},
	}
	ipv6Percent := 90
	if g.opts.IP != "v6" {
		ipv6Percent = pick(g, 5, 40)
	}
	if g.chance(ipv6Percent) {
		blocks = [][]string{
			{"::/0", "fd00:10::/32", "fd00:18::/64"}, {"fd00:10::/32", "fd00:10:1::/64", "fd00:10:2::2/127"},
			{"fd00:10:1::2/128"}, {"fd00:50::/64", "fd00:50::2/128"}, {"fd00:18::/64", "fd00:18::12/128"},
		}
	}
	all := pick(g, blocks...)
	for _, n := range all[1:] {
		if g.chance(35) {
			inside = append(inside, `"`+n+`"`)
		}
	}
	return `"` + all[0] + `"`, inside
}

func (g *generator) peer() string {
	switch g.rng.IntN(7) {
	case 0, 1:
		network, except := g.ipBlock()
		return fmt.Sprintf("ipBlock: {cidr: %s, except: [%s]}", network, strings.Join(except, ", "))
	case 2:
		return "namespaceSelector: " + g.namespaceSelector(true)
	case 3:
		return "namespaceSelector: " + g.namespaceSelector(true) + ", podSelector: " + g.podSelector()
	}
	return "podSelector: " + g.podSelector()
}

var (
	portNames  = []string{"http", "http", "dns", "alt", "side"}
	portRanges = [][2]int{{8080, 8081}, {8081, 9090}, {80, 8079}, {1, 65535}, {1000, 8080}}
)

func (g *generator) policyPort() string {
	protocol := pick(g, "", "protocol: TCP", "protocol: UDP", "protocol: UDP", "protocol: SCTP")
	switch r := pick(g, portRanges...); g.rng.IntN(7) {
	case 0:
		return protocol
	case 1, 2:
		return joinNonEmpty(", ", protocol, "port: "+pick(g, portNames...))
	case 3:
		return joinNonEmpty(", ", protocol, fmt.Sprintf("port: %d, endPort: %d", r[0], r[1]))
	}
	return joinNonEmpty(", ", protocol, fmt.Sprint("port: ", pick(g, 8080, 8080, 8080, 80, 9090)))
}

func (g *generator) clusterPolicyWrite(name string) {
	pods := func(all bool) string {
		if g.chance(40) {
			return "namespaces: " + g.namespaceSelector(all)
		}
		return fmt.Sprintf("pods: {namespaceSelector: %s, podSelector: %s}", g.namespaceSelector(all), g.podSelector())
	}
	rule := func(egress bool) string {
		field := "from"
		named := true
		if egress {
			field = "to"
		}
		peers := g.yamlList(field, 1, 2, func() string {
			if !egress || g.chance(55) {
				return pods(true)
			}
			named = false
			network, _ := g.ipBlock()
			if g.chance(4) {
				return "domainNames: [example.com]"
			}
			return pick(g, "networks: ["+network+"]", "networks: ["+network+"]", "networks: ["+network+"]", "nodes: {}",
				`nodes: {matchLabels: {egress: "yes"}}`)
		})
		return joinNonEmpty(", ", "action: "+pick(g, "Accept", "Deny", "Deny", "Pass"), peers,
			g.yamlList("protocols", 0, pick(g, 0, 2), func() string { return g.protocol(named) }))
	}
	g.apply(name, fmt.Sprintf("apiVersion: policy.networking.k8s.io/%s\nkind: ClusterNetworkPolicy\n"+
		"metadata: {name: %s}\nspec:\n  tier: %s\n  priority: %d\n  %s\n",
		pick(g, "v1beta1", "v1alpha2"), name, pick(g, "Admin", "Baseline"),
		pick(g, 0, 1, 1, 255, 256, 1000), joinNonEmpty("\n  ", "subject: {"+pods(!g.hasCanaries)+"}",
			g.yamlList("ingress", 0, 3, func() string { return rule(false) }),
			g.yamlList("egress", 0, 3, func() string { return rule(true) }))))
}

// protocol returns a random YAML entry for the protocols list of a ClusterNetworkPolicy rule. The entry can be a named
// port only if allowNamedPort is true.
func (g *generator) protocol(allowNamedPort bool) string {
	if allowNamedPort && g.chance(30) {
		return "destinationNamedPort: " + pick(g, portNames...)
	}
	port := fmt.Sprint("number: ", pick(g, 8080, 8080, 80, 9090))
	if r := pick(g, portRanges...); g.chance(35) {
		port = fmt.Sprintf("range: {start: %d, end: %d}", r[0], r[1])
	}
	return fmt.Sprintf("%s: {destinationPort: {%s}}", pick(g, "tcp", "tcp", "udp", "sctp"), port)
}
