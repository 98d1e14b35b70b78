package fuzz

import (
	"fmt"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// domainPercent is the percentage of scenarios with ClusterNetworkPolicies that get rules with domain names.
const domainPercent = 75

var (
	domainNames = []string{"example.com", "api.example.com", "a.b.example.com", "notexample.com",
		"www.example.org"}
	domainPatterns = []string{"example.com", `"*.example.com"`, "API.example.com.", `"*.b.example.com"`,
		`"*.example.org"`}
	domainClients = []string{"names/a", "names/b"}
)

// These ClusterNetworkPolicy rules allow traffic to *.example.com, and deny traffic to the nodes' subnet, which also
// contains the external hosts.
const (
	allowExampleRule = `{action: Accept, to: [{domainNames: ["*.example.com"]}]}`
	denyHostsRule    = `{action: Deny, to: [{networks: [172.18.0.0/16, "fd00:18::/64"]}]}`
)

// allowPortRule returns a policy rule that allows UDP and TCP traffic to port at any address.
func allowPortRule(port int) string {
	return fmt.Sprintf(`{action: Accept, to: [{networks: [0.0.0.0/0, "::/0"]}], protocols: [`+
		"{udp: {destinationPort: {number: %d}}}, {tcp: {destinationPort: {number: %[1]d}}}]}", port)
}

// addDomainSteps adds tests of domain-name policies to some scenarios. It inserts policy rules, DNS lookups and probes
// by name between the existing steps. It must therefore run after the main steps have been generated.
func (g *generator) addDomainSteps() {
	g.reseed(domainStream)
	// A small Pod CIDR has no room for more Pods.
	if !g.usesClusterPolicies || g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile ||
		g.opts.PodCIDRSize != lang.DefaultOptions().PodCIDRSize || !g.chance(domainPercent) {
		return
	}
	original := g.lines
	g.lines = nil
	g.hasDomains = true
	g.domainOptions(original)
	started := false
	var settle lang.Line // the most recent settle step
	for _, line := range original {
		_, isSettle := line.Step.(lang.Settle)
		switch {
		case isSettle && !started:
			g.domainSetup()
			started = true
		case isSettle && g.chance(50): // after a settle, the agent must not lose a DNS answer or a first packet
			g.lines = append(g.lines, line)
			g.domainTraffic()
		case started && g.chance(12) && !followsSettle(g.lines):
			pick(g, g.domainTraffic, g.domainTraffic, g.domainTraffic, g.domainChange)()
		}
		g.lines = append(g.lines, line)
		if isSettle {
			settle = line
		}
	}
	if started {
		g.domainLifetime(settle)
		g.domainsOverTCP(settle)
	}
}

// domainLifetime appends steps that probe one address repeatedly, from the DNS answer that allows the address until
// after the answer has expired. settleLine is the settle step to use between the probes.
//
// Random steps rarely test expiry, because a second name or a long TTL nearly always keeps the address allowed. The
// expiry test comes after the random steps, because it lets minutes pass.
func (g *generator) domainLifetime(settleLine lang.Line) {
	const client, name = "names/last", "last.example.com"
	node := g.anyNode()
	g.add("external last ip=%s", g.inFamilies("172.18.0.192", "fd00:18::192"))
	g.add("pod %s node=%s asks=yes", client, node)
	g.applyDomainRules("Admin", 0, allowPortRule(53), allowExampleRule, denyHostsRule)
	g.add("dns %s last ttl=100s %s", name, pick(g, "", "cname=edge.example.net", "pad=110", "pad=110"))
	if g.chance(50) {
		g.add("dns %s %s ttl=0s add", name, g.inFamilies("203.0.113.250", "2001:db8:113::250"))
	}
	for i, wait := range []string{"70s", "70s", "4m"} {
		g.lines = append(g.lines, settleLine)
		if i == 0 || (i == 1 && g.chance(50)) {
			g.add("lookup %s %s %s %s", client, name, pick(g, "", "server=resolver"), pick(g, "", "buffer=4096"))
		} else if i == 1 {
			g.add("agent %s restart", node)
			g.lines = append(g.lines, settleLine)
		}
		g.add("probe %s -> last%s", client, g.familyOption())
		g.add("advance %s", wait)
		g.add("probe %s -> last%s", client, g.familyOption())
	}
	g.lines = append(g.lines, settleLine)
}

// domainsOverTCP may append steps in which a Pod forges a DNS answer, and then queries a resolver with two endpoints
// over TCP. The probability is 50%. The steps reuse the Pod and the policy that domainLifetime created. settleLine is
// the settle step to use.
func (g *generator) domainsOverTCP(settleLine lang.Line) {
	const client, name = "names/last", "tcp.example.com"
	if !g.chance(50) {
		return
	}
	g.add("pod kube-system/dns2 node=%s k8s-app=kube-dns serve=53/udp,53/tcp", g.anyNode())
	g.add("dns %s %s ttl=5s", name, pick(g, "site", "last"))
	g.lines = append(g.lines, settleLine)
	g.add("lookup %s %s forge=last %s", client, name, pick(g, "", "", "server=resolver"))
	g.add("probe %s -> last%s", client, g.familyOption())
	g.lines = append(g.lines, settleLine)
	g.add("advance 2m")
	g.add("probe %s -> last%s", client, g.familyOption())
	g.add("dns %s last", name)
	g.lines = append(g.lines, settleLine)
	g.add("lookup %s %s tcp", client, name)
	g.add("probe %s -> last%s", client, g.familyOption())
	g.lines = append(g.lines, settleLine)
}

// followsSettle reports whether the last of the lines that is not a probe is a settle step. Only probes that directly
// follow a settle are checked against the reference model, so callers should not insert another step there.
func followsSettle(lines []lang.Line) bool {
	for _, line := range slices.Backward(lines) {
		if _, probes := line.Step.(lang.Probe); !probes {
			_, settles := line.Step.(lang.Settle)
			return settles
		}
	}
	return false
}

// domainOptions adds the scenario options that policy rules with domain names need. It may also lower the limit on the
// addresses that a Pod learns from DNS (domainAddresses), unless one of the given lines already sets thresholds.
func (g *generator) domainOptions(others []lang.Line) {
	const resolvers = "kube-system/kube-dns,172.18.0.190,fd00:18::190"
	g.add("option resolvers=%s minDomainTTL=%s", resolvers, pick(g, "1s", "20s", "60s"))
	lowered := slices.ContainsFunc(others, func(l lang.Line) bool {
		o, is := l.Step.(lang.Option)
		return is && o.Settings[0].Key == "thresholds"
	})
	if !lowered && g.chance(40) {
		g.domainAddresses = pick(g, 4, 8)
		g.add("option thresholds=domainAddresses:%d", g.domainAddresses)
	}
}

// domainSetup adds the resolvers, the client Pods, the DNS records and the first policy with domain names.
func (g *generator) domainSetup() {
	host := func(name string, number int, more string) {
		ips := g.inFamilies(fmt.Sprint("172.18.0.", number), fmt.Sprint("fd00:18::", number))
		g.add("external %s ip=%s %s", name, ips, more)
	}
	host("resolver", 190, "serve=53/udp,53/tcp")
	host("site", 191, "serve=8080/tcp,8080/udp,53/udp,53/tcp") // its answers are not trusted
	g.add("namespace names")
	g.add("pod kube-system/dns node=%s k8s-app=kube-dns serve=53/udp,53/tcp", g.anyNode())
	g.apply("kube-dns", `apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
`)
	for _, client := range domainClients {
		g.domainClient(client)
	}
	for _, name := range domainNames {
		g.domainRecord(name)
	}
	g.domainPolicy()
}

// domainClient creates a client Pod with the given NAMESPACE/NAME, and with the label that the domain-name policy
// selects. In half of the calls, the Pod gets fixed addresses, which stay the same when its sandbox is recreated.
func (g *generator) domainClient(client string) {
	node := g.anyNode()
	if g.chance(50) {
		g.add("pod %s node=%s asks=yes", client, node)
		return
	}
	// These addresses are above the range of the network "chain", whose plugin puts its gateway on the node.
	subnet := 1 + slices.Index(g.nodes, node)
	host := 250 + slices.Index(domainClients, client)
	g.add("pod %s node=%s asks=yes ip=%s", client, node,
		g.inFamilies(fmt.Sprintf("10.10.%d.%d", subnet, host), fmt.Sprintf("fd00:10:%d::%d", subnet, host)))
}

// inFamilies returns v4, v6, or both joined by a comma, depending on the cluster's IP families.
func (g *generator) inFamilies(v4, v6 string) string {
	if g.opts.IPv4() && g.opts.IPv6() {
		return v4 + "," + v6
	}
	return g.inFamily(v4, v6)
}

func (g *generator) domainRecord(name string) {
	ttl := func() string { return pick(g, "0s", "5s", "100s", "1h") }
	hosts := pick(g, "ext", "site", "site,ext")
	g.add("dns %s %s ttl=%s %s", name, hosts, ttl(),
		pick(g, "", "", "", "cname=edge.example.net", "pad=3", "pad=110"))
	if g.chance(25) { // an address with a TTL of its own
		g.add("dns %s %s ttl=%s add", name, g.inFamilies("203.0.113.250", "2001:db8:113::250"), ttl())
	}
}

// claimResolverAddress applies a Service that lists the address of the trusted external DNS resolver in its
// externalIPs. One time in three, the list is empty instead, which releases the address.
func (g *generator) claimResolverAddress() {
	addresses := pick(g, `172.18.0.190, "fd00:18::190"`, `172.18.0.190, "fd00:18::190"`, "")
	g.apply("taken", fmt.Sprintf(`apiVersion: v1
kind: Service
metadata: {name: taken, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  externalIPs: [%s]
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
`, addresses))
}

// domainPolicy applies a ClusterNetworkPolicy that allows DNS and some random domain names, and denies other traffic to
// the nodes' subnet.
func (g *generator) domainPolicy() {
	rules := []string{allowPortRule(53)}
	for range g.between(1, 3) {
		rules = append(rules, "{"+joinNonEmpty(", ", "action: Accept",
			g.yamlList("to", 1, 2, func() string { return "domainNames: [" + pick(g, domainPatterns...) + "]" }),
			g.yamlList("protocols", 0, pick(g, 0, 0, 2), func() string { return g.protocol(false) }))+"}")
	}
	rules = slices.Insert(rules, pick(g, len(rules), len(rules), len(rules)-1), denyHostsRule)
	g.applyDomainRules(pick(g, "Admin", "Admin", "Baseline"), pick(g, 0, 1, 256), rules...)
}

func (g *generator) applyDomainRules(tier string, priority int, rules ...string) {
	g.apply("names", fmt.Sprintf(`apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: %s
  priority: %d
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {asks: "yes"}}}}
  egress: [%s]
`, tier, priority, strings.Join(rules, ", ")))
}

// domainTraffic adds traffic from a Pod that the domain-name policy may select. The Pod either probes a domain name, or
// probes the external hosts "ext" and "site", usually after a DNS lookup.
func (g *generator) domainTraffic() {
	client := pick(g, domainClients...)
	name := pick(g, domainNames...)
	port := pick(g, "", "", ":8080/udp", "/icmp")
	if g.chance(40) {
		g.add("probe %s -> %s%s%s", client, name, port, g.familyOption())
		return
	}
	if g.chance(70) {
		name = pick(g, name, name, strings.ToUpper(name))
		g.add("lookup %s %s %s %s", client, name, pick(g, "", "", "server=resolver", "server=site"),
			pick(g, "", "", "tcp", "buffer=512", "buffer=4096"))
	}
	for _, to := range []string{"ext", "site"} {
		g.add("probe %s -> %s%s%s", client, to, port, g.familyOption())
	}
}

// domainChange makes one random change that affects domain-name policies. It replaces the policy, relabels or restarts
// a client Pod, lets a Service claim or release the resolver's address, or changes a DNS record.
func (g *generator) domainChange() {
	client := pick(g, domainClients...)
	switch g.rng.IntN(6) {
	case 0:
		g.domainPolicy()
	case 1:
		g.add(`patch pod %s {"metadata":{"labels":{"asks":%s}}}`, client, pick(g, `"yes"`, `"yes"`, "null"))
	case 2:
		g.add("pod-stop %s", client)
		g.add("pod-start %s", client)
	case 3:
		if g.opts.ProxyAll { // otherwise kube-proxy would serve the address, which the agent cannot notice
			g.claimResolverAddress()
		}
	default:
		g.domainRecord(pick(g, domainNames...))
	}
}
