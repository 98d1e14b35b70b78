package fuzz

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// addServiceChains appends to some scenarios a test of Services whose endpoint is an external host or another Service.
func (g *generator) addServiceChains() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(chainStream)<<32))
	if g.brokenNode != "" || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile || g.fewClusterIPs ||
		!g.chance(40) {
		return
	}
	g.useNamespace(episodeNS)
	if g.profileAllows(topicEgress) && g.chance(50) {
		g.egressThroughServices()
	} else {
		g.policyBehindServices()
	}
	g.endEpisode()
}

// tempChainedService creates a Service on port 80 whose only endpoint is the given address and port. spec holds
// additional YAML fields of the Service's spec. endEpisode deletes the Service.
func (g *generator) tempChainedService(name, spec, endpoint string, port int) {
	g.tempObject("Service", episodeNS+"/"+name, "", "spec: {"+joinNonEmpty(", ", "ports: [{port: 80}]", spec)+"}")
	g.tempObject("EndpointSlice", episodeNS+"/"+name, "labels: {kubernetes.io/service-name: "+name+"}",
		strings.Join([]string{"addressType: " + g.inFamily("IPv4", "IPv6"),
			fmt.Sprintf(`ports: [{name: "", port: %d}]`, port),
			fmt.Sprintf("endpoints: [{addresses: [%q]}]", endpoint)}, "\n"))
}

// innerAddress returns the fixed ClusterIP for a Service that serves as the endpoint of another Service.
func (g *generator) innerAddress() string { return g.inFamily("10.96.200.1", "fd00:96::c801") }

// innerAffinity returns a YAML field that enables session affinity for every third seed, and "" for the other seeds.
// The field is for a Service that is the endpoint of another Service. With affinity, the switch on the client's node
// cannot bypass this inner Service.
func (g *generator) innerAffinity() string {
	if g.seed%3 == 0 {
		return ", sessionAffinity: ClientIP"
	}
	return ""
}

// egressThroughServices probes the external host from a Pod with an Egress: directly, through a ClusterIP, through a
// chain of two Services and through a NodePort. It then sends a UDP burst that exceeds the bandwidth limit, if the
// Egress has one.
func (g *generator) egressThroughServices() {
	g.tempPool()
	g.tempEgress(pick(g, "", "bandwidth: {rate: 20k, burst: 20k}"))
	pod := g.tempPod(episodeNS, g.anyNode(), "app=victim")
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

// policyBehindServices probes a Pod through a Service whose endpoint is the ClusterIP of the Pod's own Service. If the
// scenario uses policies, a NetworkPolicy allows only one of the clients.
func (g *generator) policyBehindServices() {
	home := g.anyNode()
	g.tempPod(episodeNS, home, "app=store")
	g.tempObject("Service", episodeNS+"/store", "", fmt.Sprintf(
		"spec: {clusterIP: %q, selector: {app: store}, ports: [{port: 80, targetPort: 8080}]%s}", g.innerAddress(),
		g.innerAffinity()))
	g.tempChainedService("detour", "type: NodePort", g.innerAddress(), 80)
	if g.usesPolicies() {
		g.tempObject("NetworkPolicy", episodeNS+"/store", "", "spec: {podSelector: {matchLabels: {app: store}}, "+
			"ingress: [{from: [{podSelector: {matchLabels: {app: buyer}}}]}]}")
	}
	clients := []string{g.tempPod(episodeNS, home, ""), g.tempPod(episodeNS, g.anyNode(), "app=buyer")}
	g.add("settle")
	for _, from := range clients {
		g.add("probe %s -> svc/stage/detour", from)
	}
	for _, from := range append(clients, "ext") {
		g.add("probe %s -> nodeport/%s/stage/detour", from, home)
	}
}
