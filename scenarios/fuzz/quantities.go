package fuzz

import (
	"fmt"
	"math/rand/v2"
)

const quantityStream randomStream = 132

// addQuantities appends to some scenarios a test of the timeout of session affinity.
func (g *generator) addQuantities() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(quantityStream)<<32))
	if g.brokenNode != "" || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile {
		return
	}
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

// affinityTimeout binds a client to an endpoint that the hash of its address would not choose. An idle client must keep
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
	bind := func() {
		g.add("pod-ready backend/hashed false")
		g.add("settle")
		g.add("%s as=learned", probe)
		g.add("pod-ready backend/hashed true")
	}
	// Each probe needs a session of its own, because it restarts the timeout.
	bind()
	g.add("advance %ds", seconds+marginSeconds)
	g.add("%s expect ok same-as=hashed", probe)
	bind()
	g.add("advance %ds", seconds-marginSeconds)
	g.add("%s expect ok same-as=learned", probe)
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
