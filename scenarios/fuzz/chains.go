package fuzz

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// addServiceChains ends some scenarios with Services that lead to the outside, and to other Services.
func (g *generator) addServiceChains() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(chainStream)<<32))
	if g.brokenNode != "" || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile || g.fewClusterIPs ||
		!g.chance(40) {
		return
	}
	g.useNamespace(episodeNamespace)
	if g.profileAllows(topicEgress) && g.chance(50) {
		g.egressThroughServices()
	} else {
		g.policyBehindServices()
	}
	g.endEpisode()
}

// tempChainedService creates a Service whose only endpoint is an address and port.
func (g *generator) tempChainedService(name, spec, endpoint string, port int) {
	g.tempObject("Service", episodeNamespace+"/"+name, "", "spec: {"+joinNonEmpty(", ", "ports: [{port: 80}]", spec)+"}")
	g.tempObject("EndpointSlice", episodeNamespace+"/"+name, "labels: {kubernetes.io/service-name: "+name+"}",
		strings.Join([]string{"addressType: " + g.inFamily("IPv4", "IPv6"),
			fmt.Sprintf(`ports: [{name: "", port: %d}]`, port),
			fmt.Sprintf("endpoints: [{addresses: [%q]}]", endpoint)}, "\n"))
}

// innerAddress returns a ClusterIP that no other Service gets.
func (g *generator) innerAddress() string { return g.inFamily("10.96.200.1", "fd00:96::c801") }

// innerAffinity returns a further field for the second Service of a chain. With affinity, a Pod's switch cannot skip
// that Service.
func (g *generator) innerAffinity() string {
	if g.seed%3 == 0 {
		return ", sessionAffinity: ClientIP"
	}
	return ""
}

// egressThroughServices has a Pod with an Egress reach the external host by every way, and exceed its bandwidth.
func (g *generator) egressThroughServices() {
	g.tempPool()
	g.tempEgress(pick(g, "", "bandwidth: {rate: 20k, burst: 20k}"))
	pod := g.tempPod(episodeNamespace, g.anyNode(), "app=victim")
	g.tempChainedService("outside", fmt.Sprintf("type: NodePort, clusterIP: %q", g.innerAddress())+g.innerAffinity(),
		g.inFamily("172.18.0.101", "fd00:18::101"), 8080)
	g.tempChainedService("detour", "", g.innerAddress(), 80)
	g.add("settle")
	for _, to := range []string{"ext", "svc/stage/outside", "svc/stage/detour",
		"nodeport/" + g.anyNode() + "/stage/outside"} {
		g.add("probe %s -> %s", pod, to)
	}
	g.add("probe %s -> ext:8080/udp size=1200 count=4", pod)
}

// policyBehindServices has allowed and denied clients reach an isolated Pod through two Services.
func (g *generator) policyBehindServices() {
	home := g.anyNode()
	g.tempPod(episodeNamespace, home, "app=store")
	g.tempObject("Service", episodeNamespace+"/store", "", fmt.Sprintf(
		"spec: {clusterIP: %q, selector: {app: store}, ports: [{port: 80, targetPort: 8080}]%s}", g.innerAddress(),
		g.innerAffinity()))
	g.tempChainedService("detour", "type: NodePort", g.innerAddress(), 80)
	if g.usesPolicies() {
		g.tempObject("NetworkPolicy", episodeNamespace+"/store", "", "spec: {podSelector: {matchLabels: {app: store}}, "+
			"ingress: [{from: [{podSelector: {matchLabels: {app: buyer}}}]}]}")
	}
	clients := []string{g.tempPod(episodeNamespace, home, ""), g.tempPod(episodeNamespace, g.anyNode(), "app=buyer")}
	g.add("settle")
	for _, from := range clients {
		g.add("probe %s -> svc/stage/detour", from)
	}
	for _, from := range append(clients, "ext") {
		g.add("probe %s -> nodeport/%s/stage/detour", from, home)
	}
}
