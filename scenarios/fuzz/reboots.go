package fuzz

import (
	"towtank/agent/config"
)

// addReboot stops the agent and the switch of an Egress IP's holder in a random order, as a reboot does without the
// kubelet's graceful shutdown. The machine still answers pings. Another node must have the address five seconds later.
func (g *generator) addReboot() {
	g.useNamespace(episodeNS)
	f := g.newFailoverEpisode()
	holder := f.order[0]
	successor := f.order[1]
	f.leaveRoomOnlyOn(holder, successor)
	f.moveTo(holder)
	g.add("advance %s", gossipTime)
	f.probeAll()

	// Without tunnels, the other agents cannot test the switch, so only the holder's own agent can notice.
	hasTunnels := g.opts.TrafficMode != config.NoEncap
	switch {
	case hasTunnels && g.chance(50):
		g.add("agent %s %s", holder, pick(g, "stop", "kill", "pause"))
		g.add("advance %s", pick(g, "100ms", "3s", "20s"))
		g.add("ovs %s kill", holder)
	case hasTunnels && g.chance(40):
		g.add("ovs %s kill", holder)
		g.add("agent %s %s", holder, pick(g, "kill", "pause"))
	case g.chance(30):
		g.add("agent %s kill", holder)
		g.add("advance 3s")
		g.add(`patch node %s {"spec":{"taints":[{"key":"node.kubernetes.io/out-of-service","effect":"NoExecute"}]}}`,
			holder)
		g.addCleanup(`patch node %s {"spec":{"taints":null}}`, holder)
	default:
		g.add("ovs %s kill", holder)
		g.add("agent %s stop", holder)
	}
	g.add("advance 5s")
	g.add("expect-status egress stage status.egressNode=%s", successor)
	g.add("probe %s -> ext", f.podByNode[successor])
	g.add("node-down %s", holder)
	g.add("advance 20s")
	g.add("node-up %s", holder)
	g.add("advance %s", gossipTime)
	g.endEpisode()
}

// leaveRoomOnlyOn lets the two given nodes hold any number of addresses, and the other nodes none.
func (f failoverEpisode) leaveRoomOnlyOn(first, second string) {
	for _, node := range f.nodes {
		room := 0
		if node == first || node == second {
			room = 1000
		}
		f.add("annotate node/%s node.antrea.io/max-egress-ips=%d", node, room)
		f.addCleanup("annotate node/%s node.antrea.io/max-egress-ips-", node)
	}
}
