package fuzz

import (
	"fmt"
	"math/rand/v2"
)

// withMoveStream calls fn with a separate random source in g.rng (moveStream), and then restores g.rng. The random
// numbers that fn consumes thus do not affect the caller.
func (g *generator) withMoveStream(fn func()) {
	saved := g.rng
	g.reseed(moveStream)
	fn()
	g.rng = saved
}

// destinations returns a random "to:" line for the YAML spec of an Egress in a quarter of the calls, and otherwise "".
// The line's CIDRs may overlap, and may contain the external hosts.
func (g *generator) destinations() (field string) {
	g.withMoveStream(func() {
		one := func() string {
			return pick(g, "{cidr: 172.18.0.0/16}", "{cidr: 172.18.0.101/32}", "{cidr: 172.20.0.0/16}",
				"{cidr: 0.0.0.0/0, except: [172.18.0.96/28]}", "{cidr: 172.16.0.0/12, except: [172.20.0.0/16]}",
				`{cidr: "fd00:18::/64"}`, `{cidr: "::/0", except: ["fd00::/8"]}`)
		}
		if g.chance(25) {
			field = "  to: [" + one() + ", " + one() + "]\n"
		}
	})
	return field
}

// addEgressMoves appends to some scenarios a test that moves an Egress IP off each node in turn. Meanwhile two Pods
// keep connections open, both from the same source port. During some moves, an agent dies at one of its writes.
func (g *generator) addEgressMoves() {
	g.reseed(moveStream)
	if g.cfg.Profile == realProfile || g.weights[topicEgress] == 0 || g.brokenNode != "" || !g.chance(40) {
		return
	}
	g.useNamespace(episodeNS)
	if g.chance(25) {
		g.tempZonedEgress()
	} else {
		g.tempPool()
		g.tempEgress(`to: [{cidr: 172.18.0.0/24}, {cidr: "fd00:18::/96"}]`)
	}
	pods := []string{g.tempPod(episodeNS, g.anyNode(), "app=victim"), g.tempPod(episodeNS, g.anyNode(), "app=victim")}
	g.add("settle")
	for i, pod := range pods {
		g.add("stream moved%d %s -> ext every=1m flow=one sport=3100", i, pod)
		g.addCleanup("stream-stop moved%d", i)
	}
	for _, n := range g.nodes {
		g.add("settle")
		g.evictAddresses(n)
		g.add("advance %s", gossipTime)
	}
	g.add("settle")
	g.endEpisode()
}

// addTranslatedPort appends a test to some scenarios that moves an Egress IP with a connection whose source port is
// translated. The original port is free again by then, so the next holder cannot get the same translation by chance.
func (g *generator) addTranslatedPort() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(translatedPortStream)<<32))
	isPossible := g.brokenNode == "" && len(g.nodes) >= 2 && g.profileAllows(topicEgress, topicNetwork)
	g.maybeEpisode(10, isPossible && g.cfg.Profile != realProfile, func() {
		f := g.newFailoverEpisode()
		f.moveTo(f.order[0])
		for i, name := range []string{"original", "translated"} {
			g.add("stream %s %s -> ext every=1m flow=one sport=3101", name, f.podByNode[f.order[i]])
			g.add("advance 1m")
		}
		g.add("stream-stop original")
		g.add("advance 3m")
		g.add("settle")
		f.moveTo(f.order[1])
		g.add("stream-stop translated")
	})
}

// evictAddresses adds steps that move Egress IPs off node n, by cordoning the node, powering it off or killing its OVS.
// During a cordon, a random agent may also die at one of its writes. The last step restores the node.
func (g *generator) evictAddresses(n string) {
	cordon := [2]string{
		`patch node %s {"spec":{"unschedulable":true}}`,
		`patch node %s {"spec":{"unschedulable":null}}`,
	}
	steps := cordon
	victim := ""
	if !g.harmlessFaultsOnly && !g.hasCanaries && g.weights[topicAgents] > 0 {
		steps = pick(g, cordon, cordon, cordon, [2]string{"node-down %s", "node-up %s"},
			[2]string{"ovs %s kill", "ovs %s start"})
		if steps == cordon && g.chance(50) {
			victim = g.anyNode()
			g.add("fail %s any skip=%d mode=%s", victim, g.rng.IntN(10), pick(g, "die", "die-after"))
		}
	}
	g.add(steps[0], n)
	g.add("advance %s", pick(g, "1s", gossipTime))
	if victim != "" {
		g.add("fail %s clear", victim)
		g.add("agent %s start", victim)
	}
	g.settle()
	g.add(steps[1], n)
}

// tempZonedEgress creates an Egress for the Pods with the label app=victim. The Egress uses two new pools: one for node
// n1, and one for all other nodes. endEpisode deletes the Egress and the pools.
func (g *generator) tempZonedEgress() {
	first, second := g.poolAddresses()
	for i, operator := range []string{"In", "NotIn"} {
		g.tempObject("ExternalIPPool", fmt.Sprint("zone", i), "", fmt.Sprintf(
			"spec: {ipRanges: [{start: %q, end: %[1]q}],"+
				" nodeSelector: {matchExpressions: [{key: kubernetes.io/hostname, operator: %s, values: [n1]}]}}",
			[]string{first, second}[i], operator))
	}
	g.tempObject("Egress", "stage", "",
		"spec: {appliedTo: {podSelector: {matchLabels: {app: victim}}}, externalIPPools: [zone0, zone1]}")
}
