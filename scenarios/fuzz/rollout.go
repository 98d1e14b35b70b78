package fuzz

import (
	"fmt"
	"slices"

	"towtank/agent/config"
	"towtank/scenarios/lang"
)

// encryptionCycle lists the encryption modes so that each change in nextEncryptionModes occurs once between
// neighbours. The first mode follows the last.
var encryptionCycle = []string{
	config.EncryptionOff, config.EncryptionPreferred, config.EncryptionRequired, config.EncryptionPreferred,
}

// slowRollout makes all changes in encryptionCycle, starting from the given mode. Each time, one node learns the other
// nodes' WireGuard keys late. A connection between Pods on two nodes must not lose a packet. Scenarios with policies
// are skipped, because a policy could deny that connection.
func (g *generator) slowRollout(mode string) {
	smallPodCIDR := g.opts.PodCIDRSize != lang.DefaultOptions().PodCIDRSize
	allowed := g.profileAllows(topicAgents, topicWatches)
	if g.usesPolicies() || g.brokenNode != "" || len(g.nodes) < 2 || smallPodCIDR || !allowed {
		return
	}
	order := g.rng.Perm(len(g.nodes))
	late := g.nodes[order[0]]
	g.useNamespace(episodeNS)
	firstSimOnly := len(g.lines) // the step that creates the namespace must run on every backend
	from := g.tempPod(episodeNS, late, "")
	to := g.tempPod(episodeNS, g.nodes[order[1]], "")
	g.restartAgents(g.nodes)
	g.add("stream rollout %s -> %s every=2s flow=one", from, to)
	g.addCleanup("stream-stop rollout expect lost<=0")
	next := slices.Index(encryptionCycle, mode) + 1
	for _, mode := range slices.Concat(encryptionCycle[next:], encryptionCycle[:next]) {
		g.add("encryption * %s", mode)
		others := remove(slices.Clone(g.nodes), late)
		if g.chance(50) {
			g.restartAgents([]string{late})
		}
		g.add("watch %s hold node", late)
		for _, n := range others {
			g.add("agent %s restart", n)
			g.add("advance %s", pick(g, "1s", "10s"))
		}
		g.add("watch %s release", late)
		g.restartAgents([]string{late})
	}
	g.endEpisode()
	for i := firstSimOnly; i < len(g.lines); i++ {
		g.lines[i].Only = []string{"sim"}
	}
}

func (g *generator) restartAgents(nodes []string) {
	for _, n := range nodes {
		g.add("settle within=15m")
		g.add("agent %s restart", n)
	}
	g.add("settle within=15m")
}

// staleNode temporarily adds the Node object of a replaced machine, with the same address as a running node.
func (g *generator) staleNode() {
	owner := g.rng.IntN(len(g.nodes))
	address := g.inFamily(fmt.Sprint("172.18.0.", 11+owner), fmt.Sprint("fd00:18::", 11+owner))
	g.apply("stale", fmt.Sprintf(`apiVersion: v1
kind: Node
metadata:
  name: stale
  annotations: {towtank.io/wireguard-public-key: "c3RhbGUgc3RhbGUgc3RhbGUgc3RhbGUgc3RhbGUgISE="}
status: {addresses: [{type: InternalIP, address: %q}]}
`, address))
	g.lines[len(g.lines)-1].Only = []string{"sim"}
	g.addSimOnly("settle within=15m")
	g.addSimOnly("delete node stale")
	g.addSimOnly("settle within=15m")
}
