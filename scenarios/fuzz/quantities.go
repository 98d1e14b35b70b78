package fuzz

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

const quantityStream randomStream = 132

// addQuantities appends to some scenarios tests of the numbers that objects declare: bandwidths, the capacities of
// nodes, the endpoint counts of health checks, and the timeout of session affinity.
func (g *generator) addQuantities() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(quantityStream)<<32))
	if g.brokenNode != "" || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile {
		return
	}
	g.maybeEpisode(30, g.profileAllows(topicEgress), g.egressLimits)
	g.maybeEpisode(20, !g.fewClusterIPs, g.localEndpoints)
	g.maybeEpisode(25, !g.fewClusterIPs && g.hasSpareAddresses() && !g.usesClusterPolicies, g.affinityTimeout)
	g.maybeEpisode(35, !g.fewClusterIPs && g.hasSpareAddresses(), g.busyClients)
}

// maybeEpisode runs an episode and its cleanup with the given probability in percent, provided that it is possible.
func (g *generator) maybeEpisode(percent int, possible bool, run func()) {
	if g.chance(percent) && possible {
		g.useNamespace(episodeNS)
		run()
		g.endEpisode()
	}
}

// hasSpareAddresses reports whether the Pod CIDRs are too large for a scenario to use them up.
func (g *generator) hasSpareAddresses() bool { return g.opts.PodCIDRSize == 24 }

// egressLimits puts three Egresses on one node, and changes their bandwidths and the node's capacity.
func (g *generator) egressLimits() {
	const egresses = 3
	holder := g.anyNode()
	setCapacity := func(n int) { g.add("annotate node/%s node.antrea.io/max-egress-ips=%d", holder, n) }
	setCapacity(1000)
	g.addCleanup("annotate node/%s node.antrea.io/max-egress-ips-", holder)
	g.tempObject("ExternalIPPool", "limited", "", fmt.Sprintf(
		"spec: {ipRanges: [{cidr: %q}], nodeSelector: {matchLabels: {kubernetes.io/hostname: %s}}}",
		g.inFamily("172.18.19.0/29", "fd00:18::19:0/125"), holder))
	for i := range egresses {
		g.tempObject("Egress", fmt.Sprint("limited", i), "", fmt.Sprintf(
			"spec: {appliedTo: {podSelector: {matchLabels: {app: limited%d}}}, externalIPPool: limited}", i))
		g.tempPod(episodeNS, g.anyNode(), fmt.Sprint("app=limited", i))
	}
	limits := []string{"null", `{"rate":"800k","burst":"3M"}`, `{"rate":"800k","burst":"7M"}`,
		`{"rate":"5Mi","burst":"1k"}`, `{"rate":"10G","burst":"40M"}`}
	for range 2 {
		for i := range egresses {
			g.add(`patch egress limited%d {"spec":{"bandwidth":%s}}`, i, pick(g, limits...))
		}
		if g.profileAllows(topicAgents) && g.chance(25) {
			g.add("agent %s restart", holder)
		}
		g.settle()
	}
	for range 2 {
		setCapacity(g.between(1, egresses))
		g.add("advance 30s") // a holder may wait for a successor before it drops an address
		g.settle()
	}
}

// localEndpoints changes the endpoints of a Service with a health check port. The Service also gets fields that the
// random steps never set.
func (g *generator) localEndpoints() {
	home := g.anyNode()
	var pods []string
	for _, n := range []string{home, home, g.anyNode()} {
		pods = append(pods, g.tempPod(episodeNS, n, "app=checked"))
	}
	fields := []string{"type: LoadBalancer", "externalTrafficPolicy: Local", "selector: {app: checked}",
		"ipFamilyPolicy: PreferDualStack",
		"ports: [{name: a, port: 80, targetPort: 8080}, {name: b, port: 53, protocol: UDP, targetPort: 8080}]"}
	for _, field := range []string{"publishNotReadyAddresses: true", "allocateLoadBalancerNodePorts: false",
		"trafficDistribution: " + pick(g, "PreferClose", "PreferSameNode")} {
		if g.chance(30) {
			fields = append(fields, field)
		}
	}
	g.tempObject("Service", episodeNS+"/checked", "", fmt.Sprintf(
		"spec: {%s}\nstatus: {loadBalancer: {ingress: [{ip: %q, ipMode: %s}]}}", strings.Join(fields, ", "),
		g.inFamily("192.0.2.58", "2001:db8::58"), pick(g, "VIP", "VIP", "Proxy")))
	g.add("settle")
	for _, pod := range pods[:2] {
		g.add(pick(g, "pod-ready %s false", "pod-terminate %s serving=true"), pod)
		g.add("settle")
	}
}

// affinityTimeout binds a client to an endpoint that the hash of its address would not choose. The client must keep
// that endpoint until just before the timeout, and return to its first choice just after the timeout.
func (g *generator) affinityTimeout() {
	const marginSeconds = 5
	seconds := g.between(20, 90)
	n := g.anyNode()
	g.tempPod(episodeNS, n, "app=bound")
	g.tempPod(episodeNS, n, "app=bound")
	probe := fmt.Sprintf("probe %s -> svc/%s/bound", g.tempPod(episodeNS, n, ""), episodeNS)
	g.tempObject("Service", episodeNS+"/bound", "", fmt.Sprintf(
		"spec: {selector: {app: bound}, ports: [{port: 80, targetPort: 8080}], sessionAffinity: ClientIP, "+
			"sessionAffinityConfig: {clientIP: {timeoutSeconds: %d}}}", seconds))
	g.add("settle")
	g.add("%s as=hashed", probe)
	g.add("pod-ready backend/hashed false")
	g.add("settle")
	g.add("%s as=learned", probe)
	g.add("pod-ready backend/hashed true")
	g.add("advance %ds", seconds-marginSeconds)
	g.add("%s expect ok same-as=learned", probe)
	g.add("advance %ds", 2*marginSeconds)
	g.add("%s expect ok same-as=hashed", probe)
}

// busyClients lets three clients connect within the timeout of a Service's session affinity, while endpoints are added.
// Their last connections come more than one timeout after their first.
func (g *generator) busyClients() {
	seconds := g.between(20, 60)
	g.tempPod(episodeNS, g.anyNode(), "app=busy")
	g.tempObject("Service", episodeNS+"/busy", "", fmt.Sprintf(`spec:
  type: LoadBalancer
  selector: {app: busy}
  ports: [{name: tcp, port: 80, targetPort: 8080}, {name: udp, port: 53, protocol: UDP, targetPort: 8080}]
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: %d}}
status: {loadBalancer: {ingress: [{ip: %q}]}}`, seconds, g.inFamily("192.0.2.91", "2001:db8::91")))
	target := func(kinds ...string) string {
		return fmt.Sprintf("%s/%s/busy:%s", pick(g, kinds...), episodeNS, pick(g, "tcp", "udp"))
	}
	probes := []string{
		fmt.Sprintf("probe %s -> %s", g.tempPod(episodeNS, g.anyNode(), ""), target("svc", "lb")),
		fmt.Sprintf("probe node/%s -> %s", g.anyNode(), target("svc", "lb")),
		fmt.Sprintf("probe ext -> %s next=%s", target("lb"), g.anyNode()),
	}
	for round := range 3 {
		if round == 1 {
			g.tempPod(episodeNS, g.anyNode(), "app=busy")
			g.tempPod(episodeNS, g.anyNode(), "app=busy")
		}
		if round > 0 {
			g.add("advance %ds", 2*seconds/3)
		} else {
			g.add("settle")
		}
		for _, probe := range probes {
			g.add("%s", probe)
		}
	}
}
