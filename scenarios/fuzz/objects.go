package fuzz

import (
	"fmt"
	"slices"
	"strings"
)

// service is what the generator remembers about a Service that it created.
type service struct {
	name        string // NS/NAME
	kind        string
	ports       []port
	balancerIP  string // the load-balancer IP, or "" if there is none
	pooled      bool   // the load-balancer IP comes from an ExternalIPPool
	everPooled  bool   // it has used a pool, so the controller may remove a load-balancer IP that a step writes
	hasSelector bool
}

type port struct {
	name   string
	number int
	proto  string // tcp, udp, sctp
}

type egress struct{ name string }

const (
	maxServices = 5
	maxEgresses = 4
)

var serviceActions = []action{
	{topicServices, 3, objectStream, func(g *generator) bool { return len(g.services) < maxServices },
		(*generator).serviceApply},
	{topicServices, 2, objectStream, (*generator).hasService, (*generator).serviceReplace},
	{topicServices, 3, objectStream, (*generator).hasService, (*generator).servicePatch},
	{topicServices, 1.5, objectStream, (*generator).hasService, (*generator).serviceDelete},
	{topicServices, 1, objectStream, (*generator).hasService, (*generator).serviceEndpoints},
	{topicServices, 1, objectStream, nil, (*generator).applyManualSlices},
}

func (g *generator) hasService() bool { return len(g.services) > 0 }

func (g *generator) anyService() *service { return pick(g, g.services...) }

// serviceApply creates a random Service. It picks the name from a small set, so that names recur after deletions and in
// different Namespaces.
func (g *generator) serviceApply() {
	s := &service{}
	for s.name == "" || slices.ContainsFunc(g.services, func(o *service) bool { return o.name == s.name }) {
		s.name = fmt.Sprintf("%s/s%d", pick(g, "default", "default", "shop"), g.rng.IntN(maxServices))
	}
	g.services = append(g.services, s)
	g.serviceWrite(s)
}

// serviceReplace applies another version of a Service that exists.
func (g *generator) serviceReplace() { g.serviceWrite(g.anyService()) }

func (g *generator) serviceDelete() {
	s := g.anyService()
	g.add("delete service %s", s.name)
	g.services = remove(g.services, s)
}

// serviceWrite applies a Service with a random spec.
func (g *generator) serviceWrite(s *service) {
	namespace, name, _ := strings.Cut(s.name, "/")
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, "  "+format+"\n", args...) }
	s.kind = pick(g, "ClusterIP", "ClusterIP", "NodePort", "LoadBalancer", "LoadBalancer")
	line("type: %s", s.kind)
	s.hasSelector = g.chance(85)
	if s.hasSelector {
		line("selector: {app: %s}", pick(g, apps...))
	}
	if g.opts.IP == "dual" {
		line("ipFamilyPolicy: %s", pick(g, "SingleStack", "PreferDualStack", "RequireDualStack"))
	}
	g.choosePorts(s)
	var ports []string
	for _, p := range s.ports {
		ports = append(ports, fmt.Sprintf("{name: %s, port: %d, targetPort: 8080, protocol: %s}", p.name, p.number,
			strings.ToUpper(p.proto)))
	}
	line("ports: [%s]", strings.Join(ports, ", "))
	if g.chance(25) {
		line("sessionAffinity: ClientIP")
		line("sessionAffinityConfig: {clientIP: {timeoutSeconds: %d}}", pick(g, 5, 30, 10800, 86400))
	}
	if g.chance(20) {
		line("internalTrafficPolicy: Local")
	}
	if s.kind != "ClusterIP" && g.chance(35) {
		line("externalTrafficPolicy: Local")
	}
	if g.chance(20) {
		line("externalIPs: [%s]", g.externalIP())
	}
	if s.kind == "LoadBalancer" && g.chance(15) {
		line("loadBalancerSourceRanges: [%s]", pick(g, `172.18.0.0/16, "fd00:18::/64"`, "172.18.0.101/32",
			"203.0.113.0/24"))
	}
	s.balancerIP, s.pooled = "", s.kind == "LoadBalancer" && g.chance(20)
	annotations := ""
	if s.pooled {
		s.everPooled = true
		annotations = ", annotations: {service.antrea.io/external-ip-pool: " + g.somePool()
		if g.chance(60) {
			annotations += `, service.antrea.io/allow-shared-load-balancer-ip: "true"`
		}
		annotations += "}"
		if g.chance(50) {
			line("loadBalancerIP: %s", g.address("172.18.0.5%d", "fd00:18::5%d", 1))
		}
	} else if s.kind == "LoadBalancer" && !s.everPooled && g.chance(85) {
		s.balancerIP = g.balancerAddress()
		fmt.Fprintf(&b, "status: {loadBalancer: {ingress: [{ip: %s}]}}\n", s.balancerIP)
	}
	head := fmt.Sprintf("apiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: %s%s}\nspec:\n",
		name, namespace, annotations)
	g.apply(namespace+"-"+name, head+b.String())
}

// address returns one of n addresses at random, in an IP family that the cluster has. v4 and v6 are format strings,
// whose %d is replaced by a random number below n. An IPv6 address is quoted for YAML.
func (g *generator) address(v4, v6 string, n int) string {
	i := g.rng.IntN(n)
	if g.opts.IP == "v6" || (g.opts.IP == "dual" && g.chance(30)) {
		return `"` + fmt.Sprintf(v6, i) + `"`
	}
	return fmt.Sprintf(v4, i)
}

// externalIP returns a random address for externalIPs. Some of the addresses may also belong to a load balancer, a pool
// or an Egress.
func (g *generator) externalIP() string {
	return strings.NewReplacer(
		"192.0.2.23", "192.0.2.10", "192.0.2.24", "172.18.0.50", "192.0.2.25", "172.18.0.63",
		"2001:db8::23", "2001:db8::10", "2001:db8::24", "fd00:18::50", "2001:db8::25", "fd00:18::63",
	).Replace(g.address("192.0.2.2%d", "2001:db8::2%d", 6))
}

// balancerAddress returns a random load-balancer IP. The address may collide with an Egress IP. However, it is never
// one of the addresses that the generator itself writes into an Egress's spec.egressIPs list (see
// docs/reference/services.md).
func (g *generator) balancerAddress() string {
	return strings.NewReplacer("192.0.2.14", "172.18.0.50", "192.0.2.15", "172.18.0.63",
		"2001:db8::14", "fd00:18::50", "2001:db8::15", "fd00:18::63",
	).Replace(g.address("192.0.2.1%d", "2001:db8::1%d", 6))
}

func (g *generator) choosePorts(s *service) {
	all := []port{{"http", 80, "tcp"}, {"alt", 81, "tcp"}, {"dns", 80, "udp"}, {"sig", 80, "sctp"}, {"udp", 53, "udp"}}
	s.ports = nil
	for range pick(g, 1, 1, 2, 3) {
		if p := pick(g, all...); !slices.Contains(s.ports, p) {
			s.ports = append(s.ports, p)
		}
	}
}

// servicePatch makes one small random change to the spec, labels or load-balancer status of a random Service.
func (g *generator) servicePatch() {
	s := g.anyService()
	patches := []string{
		`{"spec":{"internalTrafficPolicy":"Local"}}`, `{"spec":{"internalTrafficPolicy":"Cluster"}}`,
		`{"spec":{"sessionAffinity":"ClientIP"}}`, `{"spec":{"sessionAffinity":"None","sessionAffinityConfig":null}}`,
		`{"spec":{"externalIPs":[]}}`, `{"metadata":{"labels":{"service.kubernetes.io/service-proxy-name":"other"}}}`,
		`{"metadata":{"labels":{"service.kubernetes.io/service-proxy-name":null}}}`,
	}
	if s.hasSelector {
		patches = append(patches,
			fmt.Sprintf(`{"spec":{"selector":{"app":"%s"}}}`, pick(g, "web", "api", "db", "none")))
	}
	if s.kind != "ClusterIP" {
		patches = append(patches, `{"spec":{"externalTrafficPolicy":"Local"}}`,
			`{"spec":{"externalTrafficPolicy":"Cluster"}}`)
	}
	if s.kind == "LoadBalancer" && !s.everPooled {
		s.balancerIP = g.balancerAddress()
		if g.chance(30) {
			s.balancerIP = ""
			patches = append(patches, `{"status":{"loadBalancer":{"ingress":[]}}}`)
		} else {
			patches = append(patches, fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":"%s"}]}}}`,
				strings.Trim(s.balancerIP, `"`)))
		}
		g.add("patch service %s %s", s.name, patches[len(patches)-1])
		return
	}
	g.add("patch service %s %s", s.name, pick(g, patches...))
}

// serviceEndpoints gives the first Service without a selector up to three endpoints. If there is no such Service, it
// calls servicePatch instead.
func (g *generator) serviceEndpoints() {
	for _, s := range g.services {
		if !s.hasSelector {
			g.add("endpoints %s %d", s.name, g.between(0, 3))
			return
		}
	}
	g.servicePatch()
}

// manualSlicesService is the manifest of a Service whose EndpointSlices the scenario writes itself.
const manualSlicesService = `apiVersion: v1
kind: Service
metadata: {name: hand, namespace: default}
spec: {externalIPs: [192.0.2.30], internalTrafficPolicy: %s, ports: [{port: 80, targetPort: 8080}]}
---
`

// applyManualSlices applies a Service with handwritten IPv4 EndpointSlices, which have random conditions, zone hints
// and duplicate addresses. In an IPv6-only cluster it calls serviceApplyOrPatch instead.
func (g *generator) applyManualSlices() {
	if g.opts.IP == "v6" {
		g.serviceApplyOrPatch()
		return
	}
	n := g.between(1, 2)
	text := fmt.Sprintf(manualSlicesService, pick(g, "Cluster", "Cluster", "Local"))
	if g.chance(25) {
		text += g.nestedSlice()
	}
	for i := range n {
		text += fmt.Sprintf(
			"apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: hand-%d, namespace: default, "+
				"labels: {kubernetes.io/service-name: hand}}\naddressType: IPv4\n"+
				"ports: [{name: \"\", port: 8080}]\nendpoints:\n", i+1)
		hints := g.chance(40)
		for range g.between(1, 3) {
			text += g.endpoint(hints)
		}
		if i < n-1 {
			text += "---\n"
		}
	}
	g.apply("hand", text)
}

// nestedSlice returns the manifest of an EndpointSlice whose endpoints may be addresses of other Services.
func (g *generator) nestedSlice() string {
	text := "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: hand-nested, namespace: default, " +
		"labels: {kubernetes.io/service-name: hand}}\naddressType: IPv4\nports: [{name: \"\", port: 80}]\nendpoints:\n"
	for range g.between(1, 2) {
		text += fmt.Sprintf("- {addresses: [%s]}\n", pick(g, fmt.Sprintf("10.96.0.%d", g.between(2, 14)),
			fmt.Sprintf("192.0.2.1%d", g.between(0, 3)), fmt.Sprintf("192.0.2.2%d", g.between(0, 2))))
	}
	return text + "---\n"
}

// serviceApplyOrPatch creates a Service, or patches one if maxServices already exist.
func (g *generator) serviceApplyOrPatch() {
	if len(g.services) < maxServices {
		g.serviceApply()
		return
	}
	g.servicePatch()
}

func (g *generator) endpoint(hints bool) string {
	k := g.rng.IntN(len(g.nodes))
	node := g.nodes[k]
	ip := fmt.Sprintf("10.10.%d.%d", k+1, g.between(2, 4))
	conditions := pick(g, "{ready: true}", "{ready: true}", "{ready: true}", "{ready: false}",
		"{ready: false, serving: true, terminating: true}", "{ready: false, serving: false, terminating: true}")
	hint := ""
	if hints || g.chance(10) {
		hint = fmt.Sprintf(", hints: {forZones: [{name: %s}]}", pick(g, "a", "b"))
	}
	return fmt.Sprintf("- {addresses: [%s], nodeName: %s, conditions: %s%s}\n", ip, node, conditions, hint)
}

var egressActions = []action{
	{topicEgress, 3, objectStream, func(g *generator) bool { return len(g.egresses) < maxEgresses },
		(*generator).egressApply},
	{topicEgress, 3, objectStream, (*generator).hasEgress,
		func(g *generator) { g.egressWrite(pick(g, g.egresses...)) }},
	{topicEgress, 2, objectStream, (*generator).hasEgress, (*generator).egressDelete},
	{topicEgress, 2, objectStream, nil, (*generator).toggleStaticIP},
	{topicEgress, 1, objectStream, func(g *generator) bool { return len(g.pools) > 0 }, (*generator).poolChange},
	{topicEgress, 1, objectStream, nil, func(g *generator) { g.add("namespace shop team=%s", pick(g, "x", "y")) }},
	{topicNodes, 2, objectStream, nil,
		func(g *generator) { g.add("label node/%s egress=%s", g.anyNode(), pick(g, "yes", "no")) }},
	{topicNodes, 1, objectStream, nil, func(g *generator) {
		g.add("label node/%s topology.kubernetes.io/zone=%s", g.anyNode(), pick(g, "a", "b"))
	}},
	{topicNodes, 1, objectStream, nil, func(g *generator) {
		g.add(`patch node %s {"spec":{"unschedulable":%s}}`, g.anyNode(), pick(g, "true", "null"))
	}},
	{topicNodes, 1, objectStream, nil, func(g *generator) {
		if g.chance(50) {
			g.add("annotate node/%s node.antrea.io/max-egress-ips-", g.anyNode())
			return
		}
		g.add("annotate node/%s node.antrea.io/max-egress-ips=%s", g.anyNode(), pick(g, "0", "1", "2", "many"))
	}},
}

func (g *generator) hasEgress() bool { return len(g.egresses) > 0 }

// egressApply creates an Egress, and its pools if they do not exist yet.
func (g *generator) egressApply() {
	e := &egress{}
	for e.name == "" || slices.ContainsFunc(g.egresses, func(o *egress) bool { return o.name == e.name }) {
		e.name = fmt.Sprintf("e%d", g.rng.IntN(2*maxEgresses))
	}
	g.egresses = append(g.egresses, e)
	g.egressWrite(e)
}

func (g *generator) egressWrite(e *egress) {
	where := ""
	if g.chance(15) {
		if g.chance(50) {
			where = fmt.Sprintf("externalIPPools: [%s, %s]", g.somePool(), g.somePool())
			g.usesSeveralPools = true
		} else {
			a := g.address("172.18.0.6%d", "fd00:18::6%d", 3)
			b := g.address("172.18.0.6%d", "fd00:18::6%d", 3)
			where = "egressIPs: [" + a + ", " + b + "]"
			if a == b {
				where = "egressIPs: [" + a + "]"
			}
		}
	} else if g.chance(65) {
		where = "externalIPPool: " + g.somePool() + g.emptyAddressField()
	} else {
		where = "egressIP: " + g.address("172.18.0.6%d", "fd00:18::6%d", 4)
	}
	to := pick(g, "{podSelector: {matchLabels: {app: web}}}", "{podSelector: {matchLabels: {app: api}}}",
		"{podSelector: {matchExpressions: [{key: app, operator: In, values: [web, db]}]}}",
		"{podSelector: {matchExpressions: [{key: app, operator: DoesNotExist}, "+
			"{key: canary, operator: DoesNotExist}]}}",
		"{namespaceSelector: {matchLabels: {team: x}}}",
		"{namespaceSelector: {matchLabels: {team: x}}, podSelector: {matchLabels: {app: web}}}")
	band := ""
	if g.chance(8) {
		band = "  bandwidth: {rate: 10M, burst: 20M}\n"
	}
	g.apply(e.name,
		fmt.Sprintf(
			"apiVersion: crd.antrea.io/%s\nkind: Egress\nmetadata: {name: %s}\nspec:\n  appliedTo: %s\n  %s\n%s",
			pick(g, "v1beta1", "v1beta1", "v1beta1", "v1alpha2"), e.name, to, where, band+g.destinations()))
}

// addManyEgressIPs gives node n1 about 255 Egress IPs in at most 1% of the scenarios. Each Egress IP needs its own
// packet mark, so later Egress IPs then get marks of more than eight bits.
func (g *generator) addManyEgressIPs() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(manyEgressIPsStream)
	if !g.chance(1) || g.weights[topicEgress] == 0 || g.usesAntrea || g.cfg.Profile == realProfile {
		return
	}
	cidr := "172.18.2.0/23"
	if !g.opts.IPv4() {
		cidr = "fd00:18::2:0/119"
	}
	text := fmt.Sprintf("apiVersion: crd.antrea.io/v1beta1\nkind: ExternalIPPool\nmetadata: {name: crowd}\n"+
		"spec: {ipRanges: [{cidr: %q}], nodeSelector: {matchLabels: {kubernetes.io/hostname: n1}}}\n", cidr)
	const ipsPerEgress = 16 // the maximum that an Egress may have
	for left := g.between(254, 260); left > 0; left -= ipsPerEgress {
		text += fmt.Sprintf("---\napiVersion: crd.antrea.io/v1beta1\nkind: Egress\nmetadata: {name: crowd%d}\n"+
			"spec: {appliedTo: {podSelector: {matchLabels: {app: none}}}, externalIPPools: [crowd%s]}\n",
			left, strings.Repeat(", crowd", min(left, ipsPerEgress)-1))
	}
	g.add("annotate node/n1 node.antrea.io/max-egress-ips=1000")
	g.apply("crowd", text)
	g.add("settle")
}

// somePool returns the name of a random ExternalIPPool, and creates the pool if it does not exist.
func (g *generator) somePool() string {
	name := pick(g, "pool-a", "pool-b")
	if g.dmz && g.chance(30) {
		name = "pool-dmz"
	}
	if !slices.Contains(g.pools, name) {
		g.pools = append(g.pools, name)
		g.poolWrite(name)
	}
	return name
}

func (g *generator) poolWrite(name string) {
	ranges := ""
	subnet := ""
	switch {
	case name == "pool-dmz":
		ranges = "{start: 172.20.0.50, end: 172.20.0.59}"
		subnet = "  subnetInfo: {gateway: 172.20.0.1, prefixLength: 16, vlan: 20}\n"
	case g.opts.IP == "v6" || (g.opts.IP == "dual" && g.chance(30)):
		ranges = pick(g, `{start: "fd00:18::5N0", end: "fd00:18::5N3"}`, `{start: "fd00:18::5N4", end: "fd00:18::5N4"}`)
	default:
		ranges = pick(g, "{start: 172.18.0.5N, end: 172.18.0.5M}", "{start: 172.18.0.5M, end: 172.18.0.5M}",
			"{cidr: 172.18.0.7N/31}")
	}
	// Ranges of two pools must not overlap.
	numbers := strings.NewReplacer("N", "0", "M", "3")
	if name == "pool-b" {
		numbers = strings.NewReplacer("N", "4", "M", "6")
	}
	ranges = numbers.Replace(ranges)
	nodes := pick(g, `{matchLabels: {egress: "yes"}}`, `{matchLabels: {egress: "yes"}}`, "{}")
	const manifest = "apiVersion: crd.antrea.io/v1beta1\nkind: ExternalIPPool\nmetadata: {name: %s}\n" +
		"spec:\n  ipRanges: [%s]\n%s  nodeSelector: %s\n"
	g.apply(name, fmt.Sprintf(manifest, name, ranges, subnet, nodes))
}

// poolAddress returns a random address that a pool may contain, formatted as the destination of a probe.
func (g *generator) poolAddress() string {
	ip := strings.Trim(g.address("172.18.0.5%d", "fd00:18::5%d", 7), `"`)
	if strings.Contains(ip, ":") {
		return "[" + ip + "]"
	}
	return ip
}

func (g *generator) poolChange() {
	name := pick(g, g.pools...)
	if g.chance(40) {
		g.add("delete externalippool %s", name)
		g.pools = remove(g.pools, name)
		if g.chance(60) {
			g.pools = append(g.pools, name)
			g.poolWrite(name)
		}
		return
	}
	g.add("patch externalippool %s %s", name, pick(g, `{"spec":{"nodeSelector":{"matchLabels":{"egress":"yes"}}}}`,
		`{"spec":{"nodeSelector":{"matchLabels":{"egress":null,"kubernetes.io/hostname":"n1"}}}}`))
}

func (g *generator) egressDelete() {
	e := pick(g, g.egresses...)
	g.add("delete egress %s", e.name)
	g.egresses = slices.DeleteFunc(g.egresses, func(o *egress) bool { return o == e })
}

// toggleStaticIP picks a random static Egress IP, which is an address that no pool manages. It adds the address to a
// node's interface, as an operator would. If a node already has the address, it removes the address instead. It adds no
// step for a node that is powered off or permanently broken.
func (g *generator) toggleStaticIP() {
	if g.nodeByStaticIP == nil {
		g.nodeByStaticIP = map[string]string{}
	}
	ip := strings.Trim(g.address("172.18.0.6%d", "fd00:18::6%d", 4), `"`)
	if n := g.nodeByStaticIP[ip]; n != "" {
		if g.poweredOff[n] || n == g.brokenNode {
			return
		}
		g.add("host %s : ip addr del %s dev eth0", n, hostPrefix(ip))
		delete(g.nodeByStaticIP, ip)
		return
	}
	n := g.anyNode()
	if g.poweredOff[n] {
		return
	}
	g.nodeByStaticIP[ip] = n
	// Mark an IPv6 address as deprecated, so that the node does not use it as a source address.
	lifetime := ""
	if strings.Contains(ip, ":") {
		lifetime = " preferred_lft 0"
	}
	g.add("host %s : ip addr add %s dev eth0%s", n, hostPrefix(ip), lifetime)
}

// hostPrefix returns ip with the prefix length /32 or /128.
func hostPrefix(ip string) string {
	if strings.Contains(ip, ":") {
		return ip + "/128"
	}
	return ip + "/32"
}
