package fuzz

import "fmt"

// addPermanentFault sometimes breaks one node for the rest of the scenario. Later steps avoid the broken node, but may
// still use the objects that are already on it. The invariants must still hold on the healthy nodes, and
// checkNewPodStarts checks that a healthy node can still start a Pod.
func (g *generator) addPermanentFault() {
	g.reseed(permanentFaultStream)
	if g.brokenNode != "" || g.hasCanaries || g.harmlessFaultsOnly || len(g.nodes) < 3 || !g.chance(8) {
		return
	}
	g.brokenNode = pick(g, g.nodes[1:]...)
	g.add(pick(g, "node-down %s", "node-down %s", "node-down %s silent", "agent %s kill", "agent %s pause",
		"ovs %s kill", "watch %s hold", "watch %s close endpointslice pod"), g.brokenNode)
}

// checkNewPodStarts adds a CNI ADD and DEL that must succeed on a healthy node, if another node is permanently broken.
func (g *generator) checkNewPodStarts() {
	if g.brokenNode != "" {
		g.checkPodStartsOn(g.anyNode())
	}
}

// checkPodStartsOn adds a CNI ADD and DEL that must succeed on the given node. It skips clusters with small Pod CIDRs,
// which may have no free address.
func (g *generator) checkPodStartsOn(node string) {
	if g.opts.PodCIDRSize > 24 {
		return
	}
	key := g.newPodKey("default")
	container := fmt.Sprintf("c%d %s node=%s", g.counter, key, node)
	g.add("cni add %s expect ok", container)
	g.add("cni del %s expect ok", container)
	g.add("delete pod %s", key)
}

// addOpeningSequence adds, in some scenarios, a scripted policy test whose steps state their expected results. It must
// run during setup, because those results are known only while the cluster has no other workloads or policies.
func (g *generator) addOpeningSequence() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(episodeStream)
	switch {
	case g.keepsAntrea:
		g.antreaKeepsProtection()
	case g.usesPolicies() && g.weights[topicWatches] > 0 && g.chance(40):
		g.startBesideAnotherPolicy()
	}
	g.endEpisode()
}

// antreaKeepsProtection tests a migration from Antrea to an agent that does not enforce policies. It creates a
// NetworkPolicy, and a flow with Antrea's cookie that stands for the policy. The new agent must keep that flow until
// the policy is deleted, and must then remove the flow.
func (g *generator) antreaKeepsProtection() {
	n := g.anyNode()
	const flow = "priority=999,udp,tp_dst=999"
	g.addCleanup("advance 20s") // the agent checks again every 15 s
	g.tempObject("NetworkPolicy", "default/of-antrea", "", "spec: {podSelector: {}}")
	g.add("settle")
	g.add("agent %s antrea", n)
	g.add("host %s : ovs-ofctl add-flow br-int cookie=0x5020000000000,%s,actions=drop", n, flow)
	g.add("agent %s start", n)
	g.add("advance 70s")
	g.add(`expect-dump %s switch has "tp_dst=999"`, n)
	g.endEpisode()
	g.add(`expect-dump %s switch lacks "tp_dst=999"`, n)
}
