package fuzz

import (
	"fmt"
	"math/rand/v2"

	"towtank/agent/config"
	"towtank/datapath/modes"
)

// addDSRConnections appends to some scenarios a test of TCP connections that use direct server return (DSR). While the
// connections are open, their Service gains endpoints. Then OVS restarts, or its connection state expires, on the node
// where they enter the cluster. The connections must keep their backend, also if the new endpoints leave again and a
// third node is switched off, or if the conntrack table of the backend's node is full.
func (g *generator) addDSRConnections() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(dsrStream)<<32))
	isEncap := g.opts.TrafficMode == config.Encap
	supportsDSR := g.opts.ProxyAll && g.opts.ProxyLoadBalancerIPs && isEncap && len(g.nodes) > 1
	excludedProfile := g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile
	possible := supportsDSR && !excludedProfile && g.brokenNode == "" && !g.usesClusterPolicies
	if !possible || (!g.defaultsToDSR() && !g.chance(20)) {
		return
	}
	g.useNamespace(episodeNS)
	order := g.rng.Perm(len(g.nodes))
	entry := g.nodes[order[0]]
	home := g.nodes[order[1]]
	server := g.tempPod(episodeNS, home, "app=direct")
	g.tempObject("Service", episodeNS+"/direct", "annotations: {service.antrea.io/load-balancer-mode: dsr}",
		fmt.Sprintf("spec: {type: LoadBalancer, selector: {app: direct}, ports: [{port: 80, targetPort: 8080}]}\n"+
			"status: {loadBalancer: {ingress: [{ip: %q}]}}", g.inFamily("192.0.2.41", "2001:db8::41")))
	g.add("settle")
	const connections = 4
	for i := range connections {
		g.add("open direct%d ext -> lb/%s/direct next=%s sport=%d", i, episodeNS, entry, 21000+2*g.rng.IntN(50)+100*i)
	}
	var added []string
	for range g.between(1, 3) {
		added = append(added, g.tempPod(episodeNS, g.anyNode(), "app=direct"))
	}
	if g.seed%2 == 0 {
		g.add("pod-ready %s false", server)
	}
	g.add("settle")
	if g.chance(50) {
		g.add("ovs %s restart", entry) // the userspace datapath loses its connection state
	} else {
		g.add("advance 6m") // the state expires on both datapaths
	}
	sendAll := func() {
		g.add("settle")
		for i := range connections {
			g.add("send direct%d expect ok backend=%s", i, server)
		}
	}
	sendAll()

	g.add("pod-ready %s true", server)
	for _, pod := range added {
		g.add(`patch pod %s {"metadata":{"labels":{"app":"left"}}}`, pod)
	}
	sendAll()
	mayDisturbNodes := g.profileAllows(topicPower, topicAgents)
	if mayDisturbNodes && len(order) > 2 {
		third := g.nodes[order[2]]
		g.add("node-down %s", third)
		g.add("advance %s", gossipTime)
		sendAll()
		g.add("node-up %s", third)
		g.add("advance %s", gossipTime)
		g.settle()
	}
	if mayDisturbNodes && g.chance(50) {
		g.sendWithFullConntrack(home)
	}
	g.endEpisode()
}

// sendWithFullConntrack opens a connection to the Service of addDSRConnections through the given node, and sends on it
// while that node's conntrack table is full.
func (g *generator) sendWithFullConntrack(node string) {
	g.add("open local ext -> lb/%s/direct next=%s sport=21500", episodeNS, node)
	g.add("send local expect ok")
	g.add("conntrack-fill %s 600000", node)
	g.add("send local expect ok")
	g.add("conntrack-fill %s 0", node)
}

// defaultsToDSR reports whether the cluster's load-balancer mode is direct server return.
func (g *generator) defaultsToDSR() bool { return g.opts.LoadBalancerMode == modes.LoadBalancerDSR }
