package fuzz

import (
	"fmt"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// domainShare in 100 of the scenarios with ClusterNetworkPolicies have rules with domain names.
const domainShare = 75

var (
	domainNames    = []string{"example.com", "api.example.com", "a.b.example.com", "www.example.org"}
	domainPatterns = []string{"example.com", `"*.example.com"`, "API.example.com.", `"*.b.example.com"`,
		`"*.example.org"`}
	domainClients = []string{"names/a", "names/b"}
)

// domains weaves lookups and probes by name into the other steps and their faults. Like observe, it is called when
// those are all there.
func (g *generator) domains() {
	g.begin(domainStream)
	// A small Pod CIDR has no room for more Pods.
	if !g.clusterPolicies || g.cfg.Profile == SweepProfile || g.cfg.Profile == realProfile ||
		g.opts.PodCIDRSize != lang.DefaultOptions().PodCIDRSize || !g.chance(domainShare) {
		return
	}
	others := g.lines
	g.lines = nil
	g.domainOptions(others)
	started := false
	for _, line := range others {
		_, settles := line.Step.(lang.Settle)
		switch {
		case settles && !started:
			g.domainSetup()
			started = true
		case settles && g.chance(50): // here the agent has no excuse to lose an answer or a first packet
			g.lines = append(g.lines, line)
			g.domainTraffic()
		case started && g.chance(12) && !followsSettle(g.lines):
			pick(g, g.domainTraffic, g.domainTraffic, g.domainTraffic, g.domainChange)()
		}
		g.lines = append(g.lines, line)
	}
}

// followsSettle reports whether only probes have come since a settle. The next probe is judged only if that stays so.
func followsSettle(lines []lang.Line) bool {
	for _, line := range slices.Backward(lines) {
		if _, probes := line.Step.(lang.Probe); !probes {
			_, settles := line.Step.(lang.Settle)
			return settles
		}
	}
	return false
}

func (g *generator) domainOptions(others []lang.Line) {
	const resolvers = "kube-system/kube-dns,172.18.0.190,fd00:18::190"
	g.add("option resolvers=%s minDomainTTL=%s", resolvers, pick(g, "1s", "20s", "60s"))
	lowered := slices.ContainsFunc(others, func(l lang.Line) bool {
		o, is := l.Step.(lang.Option)
		return is && o.Settings[0].Key == "thresholds"
	})
	if !lowered && g.chance(40) {
		g.add("option thresholds=domainAddresses:%d", pick(g, 4, 8))
	}
}

func (g *generator) domainSetup() {
	host := func(name string, number int, more string) {
		var ips []string
		if g.opts.IPv4() {
			ips = append(ips, fmt.Sprint("172.18.0.", number))
		}
		if g.opts.IPv6() {
			ips = append(ips, fmt.Sprint("fd00:18::", number))
		}
		g.add("external %s ip=%s %s", name, strings.Join(ips, ","), more)
	}
	host("resolver", 190, "serve=53/udp,53/tcp")
	host("site", 191, "serve=8080/tcp,8080/udp,53/udp,53/tcp") // its answers are not trusted
	g.add("namespace names")
	g.add("pod kube-system/dns node=%s k8s-app=kube-dns serve=53/udp,53/tcp", g.node())
	g.apply("kube-dns", `apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
`)
	for _, client := range domainClients {
		g.add("pod %s node=%s asks=yes", client, g.node())
	}
	for _, name := range domainNames {
		g.domainRecord(name)
	}
	g.domainPolicy()
}

func (g *generator) domainRecord(name string) {
	g.add("dns %s %s ttl=%s %s", name, pick(g, "ext", "site", "site,ext"), pick(g, "0s", "5s", "100s", "1h"),
		pick(g, "", "", "", "cname=edge.example.net", "pad=3", "pad=110"))
}

// domainPolicy allows DNS and some names, and denies the rest of the nodes' network.
func (g *generator) domainPolicy() {
	rules := []string{`{action: Accept, to: [{networks: [0.0.0.0/0, "::/0"]}], protocols: [` +
		"{udp: {destinationPort: {number: 53}}}, {tcp: {destinationPort: {number: 53}}}]}"}
	for range g.between(1, 3) {
		rules = append(rules, "{"+fields(", ", "action: Accept",
			g.list("to", 1, 2, func() string { return "domainNames: [" + pick(g, domainPatterns...) + "]" }),
			g.list("protocols", 0, pick(g, 0, 0, 2), func() string { return g.protocol(false) }))+"}")
	}
	deny := `{action: Deny, to: [{networks: [172.18.0.0/16, "fd00:18::/64"]}]}`
	rules = slices.Insert(rules, pick(g, len(rules), len(rules), len(rules)-1), deny)
	g.apply("names", fmt.Sprintf(`apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: %s
  priority: %d
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {asks: "yes"}}}}
  egress: [%s]
`, pick(g, "Admin", "Admin", "Baseline"), pick(g, 0, 1, 256), strings.Join(rules, ", ")))
}

func (g *generator) domainTraffic() {
	client, name := pick(g, domainClients...), pick(g, domainNames...)
	port := pick(g, "", "", ":8080/udp", "/icmp")
	if g.chance(40) {
		g.add("probe %s -> %s%s%s", client, name, port, g.family())
		return
	}
	if g.chance(70) {
		g.add("lookup %s %s %s %s", client, name, pick(g, "", "", "server=resolver", "server=site"),
			pick(g, "", "", "tcp", "buffer=512", "buffer=4096"))
	}
	for _, to := range []string{"ext", "site"} {
		g.add("probe %s -> %s%s%s", client, to, port, g.family())
	}
}

func (g *generator) domainChange() {
	client := pick(g, domainClients...)
	switch g.rng.IntN(5) {
	case 0:
		g.domainPolicy()
	case 1:
		g.add(`patch pod %s {"metadata":{"labels":{"asks":%s}}}`, client, pick(g, `"yes"`, `"yes"`, "null"))
	case 2:
		g.add("pod-stop %s", client)
		g.add("pod-start %s", client)
	default:
		g.domainRecord(pick(g, domainNames...))
	}
}
