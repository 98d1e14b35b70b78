package fuzz

import (
	"math/rand/v2"
	"slices"
)

// profileAllows reports whether the profile allows a topic at all.
func (g *generator) profileAllows(t topic) bool {
	weight, limited := profiles[g.cfg.Profile][t]
	return !limited || weight > 0
}

// addFailovers ends some scenarios with an Egress IP whose holder fails while every node has a Pod that uses it. The
// faults aim at what the other nodes remember: the holder's MAC address, and its membership.
func (g *generator) addFailovers() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(failoverStream)<<32))
	faults := []topic{topicEgress, topicOVS, topicPower, topicNetwork, topicWatches}
	if g.brokenNode != "" || len(g.nodes) < 3 || slices.ContainsFunc(faults, func(t topic) bool { return !g.profileAllows(t) }) ||
		!g.chance(40) {
		return
	}
	g.useNamespace(episodeNamespace)
	g.tempPool()
	g.tempEgress("")
	f := failoverEpisode{generator: g, order: slices.Clone(g.nodes), podByNode: map[string]string{}}
	g.rng.Shuffle(len(f.order), func(i, j int) { f.order[i], f.order[j] = f.order[j], f.order[i] })
	for _, n := range g.nodes {
		f.podByNode[n] = g.tempPod(episodeNamespace, n, "app=victim")
		g.addCleanup(`patch node %s {"spec":{"unschedulable":null}}`, n)
	}
	incidents := []func(){f.agentDies, f.holderIsCutOff, f.nodeMissesMove, f.switchReturns}
	for _, i := range g.rng.Perm(len(incidents))[:2] {
		incidents[i]()
	}
	g.endEpisode()
}

// failoverEpisode is such an episode. The first node of order is the one that fails.
type failoverEpisode struct {
	*generator
	order     []string
	podByNode map[string]string // by node
}

// moveTo cordons all nodes but one, which then gets the address.
func (f failoverEpisode) moveTo(holder string) {
	f.add(`patch node %s {"spec":{"unschedulable":null}}`, holder)
	for _, n := range f.nodes {
		if n != holder {
			f.add(`patch node %s {"spec":{"unschedulable":true}}`, n)
		}
	}
	f.add("settle")
}

func (f failoverEpisode) probeAll() {
	f.add("settle")
	for _, n := range f.nodes {
		f.add("probe %s -> ext", f.podByNode[n])
	}
}

// agentDies leaves the address on the holder's kernel, after the other kernels have forgotten its MAC address.
func (f failoverEpisode) agentDies() {
	f.moveTo(f.order[0])
	f.add("advance %s", gossipTime)
	f.add("node-down %s silent", f.order[0])
	f.add("advance %s", gossipTime)
	f.probeAll()
	f.add("node-up %s", f.order[0])
	f.add("advance %s", gossipTime)
}

// holderIsCutOff has the next holder repeat a recent announcement, while the status names the former holder.
func (f failoverEpisode) holderIsCutOff() {
	for _, n := range slices.Backward(f.order) {
		f.moveTo(n)
	}
	f.add("partition %s,api | *", f.order[0])
	f.add("advance %s", gossipTime)
	f.probeAll()
	f.add("heal")
	f.add("advance %s", gossipTime)
}

// nodeMissesMove has a node send to the former holder for a while, which relays its packets.
func (f failoverEpisode) nodeMissesMove() {
	former := f.order[0]
	holder := f.order[1]
	client := f.order[2]
	f.moveTo(holder)
	f.add("stream relayed %s -> ext every=1s", f.podByNode[client])
	f.moveTo(former)
	f.add("agent %s pause", client)
	f.moveTo(holder)
	f.add("advance 1s")
	f.add("agent %s resume", client)
	f.probeAll()
	f.add("stream-stop relayed")
}

// switchReturns has the holder's switch stay down until the other nodes have given the node up.
func (f failoverEpisode) switchReturns() {
	f.moveTo(f.order[0])
	f.add("ovs %s kill", f.order[0])
	f.add("advance 25s")
	f.add("settle")
	f.add("ovs %s %s", f.order[0], pick(f.generator, "start", "restore"))
	f.add("advance 3s")
	f.probeAll()
}
