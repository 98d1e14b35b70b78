package fuzz

import (
	"math/rand/v2"

	"towtank/scenarios/lang"
)

const nodePortStream randomStream = 212

// addNodePortIncidents appends to some scenarios two tests of node ports whose connections the node translates twice.
func (g *generator) addNodePortIncidents() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(nodePortStream)<<32))
	file := lang.File{Lines: g.lines}
	isPossible := g.brokenNode == "" && g.profileAllows(topicAgents) && g.opts.ProxyAll &&
		!file.Sets("nodePortAddresses") && !g.usesClusterPolicies
	g.maybeEpisode(20, isPossible, g.dropBogusSources)
	g.maybeEpisode(20, isPossible, g.forgetNodePortConnection)
}

// tempNodePort creates a NodePort Service with one endpoint, and returns the Service's key. The endpoint is on any
// node, and may be in the host's network.
func (g *generator) tempNodePort(name string) string {
	key := episodeNS + "/" + name
	g.tempPod(episodeNS, g.anyNode(), "app="+name+pick(g, "", "", " hostNetwork=true"))
	g.tempObject("Service", key, "",
		"spec: {type: NodePort, selector: {app: "+name+"}, ports: [{port: 80, targetPort: 8080}]}")
	return key
}

// dropBogusSources makes a node drop forwarded packets from link-local and reserved addresses. Its node port must work,
// and so must its own connection to the Service.
func (g *generator) dropBogusSources() {
	if options := (&lang.File{Lines: g.lines}).Options("sim"); !options.AcceptVirtualSources {
		return
	}
	node := g.anyNode()
	service := g.tempNodePort("guarded")
	rules := [][2]string{{"iptables", "169.254.0.0/16"}, {"iptables", "240.0.0.0/4"}, {"ip6tables", "fc00::/8"}}
	for _, rule := range rules {
		g.add("host %s : %s -I FORWARD -s %s -j DROP", node, rule[0], rule[1])
		g.addCleanup("host %s : %s -D FORWARD -s %s -j DROP", node, rule[0], rule[1])
	}
	g.add("agent %s restart", node)
	g.add("settle")
	g.add("probe ext -> nodeport/%s/%s expect ok", node, service)
	g.add("probe node/%s -> svc/%s expect ok", node, service)
}

// forgetNodePortConnection restarts the switch that a connection to a node port has entered. The userspace datapath
// then loses its conntrack entries. The connection must go on, or be reset.
func (g *generator) forgetNodePortConnection() {
	node := g.anyNode()
	service := g.tempNodePort("forgotten")
	g.add("settle")
	g.add("open forgotten ext -> nodeport/%s/%s", node, service)
	g.add("ovs %s restart", node)
	g.add("settle")
	g.add("send forgotten expect ok|reset")
	g.add("close forgotten")
}
