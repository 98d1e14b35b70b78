package fuzz

import (
	"math/rand/v2"

	"towtank/scenarios/lang"
)

// addHostFirewall appends a test of the node's own firewall to some scenarios that enable the hostRulesFirst setting.
// The test adds FORWARD rules that drop traffic to the external host and reject all other traffic. It then restarts the
// agent, and probes the external host from a Pod.
func (g *generator) addHostFirewall() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(firewallStream)<<32))
	file := lang.File{Lines: g.lines}
	if g.brokenNode != "" || !g.profileAllows(topicAgents) || !file.Options("sim").HostRulesFirst || !g.chance(50) {
		return
	}
	g.useNamespace(episodeNS)
	n := g.anyNode()
	iptables := g.inFamily("iptables", "ip6tables")
	pod := g.tempPod(episodeNS, n, "app=walled")
	g.add("settle")
	blocked := "FORWARD -d " + g.inFamily("172.18.0.101", "fd00:18::101") + " -j DROP"
	g.add("host %s : %s %s %s", n, iptables, pick(g, "-I", "-A"), blocked)
	g.add("host %s : %s -A FORWARD -j REJECT", n, iptables)
	g.addCleanup("host %s : %s -D FORWARD -j REJECT", n, iptables)
	g.add("agent %s restart", n)
	g.add("settle")
	g.add("probe %s -> ext", pod)
	g.add("host %s : %s -D %s", n, iptables, blocked)
	g.add("settle")
	if g.opts.ProxyAll && !file.Sets("nodePortAddresses") && !g.usesClusterPolicies {
		g.addLinkLocalRule(n)
	}
	g.endEpisode()
}

// addLinkLocalRule makes the node drop forwarded packets for link-local addresses, and expects that a node port still
// leads to the Pod of addHostFirewall.
func (g *generator) addLinkLocalRule(node string) {
	const rule = "FORWARD -d 169.254.0.0/16 -j DROP"
	g.tempObject("Service", episodeNS+"/walled", "",
		"spec: {type: NodePort, selector: {app: walled}, ports: [{port: 80, targetPort: 8080}]}")
	g.add("host %s : iptables -I %s", node, rule)
	g.addCleanup("host %s : iptables -D %s", node, rule)
	g.add("agent %s restart", node)
	g.add("settle")
	g.add("probe ext -> nodeport/%s/%s/walled expect ok", node, episodeNS)
}
