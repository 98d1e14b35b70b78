package fuzz

import (
	"math/rand/v2"
	"slices"
)

// addFailovers appends to some scenarios two failures of the node that holds an Egress IP, while every node has a Pod
// that uses the Egress. The failures target the state that other nodes cache: the holder's MAC address and its
// membership.
func (g *generator) addFailovers() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(failoverStream)<<32))
	allowed := g.profileAllows(topicEgress, topicOVS, topicPower, topicNetwork, topicWatches)
	if g.brokenNode != "" || len(g.nodes) < 3 || !allowed || !g.chance(40) {
		return
	}
	g.useNamespace(episodeNS)
	g.tempPool()
	g.tempEgress("")
	f := failoverEpisode{generator: g, order: slices.Clone(g.nodes), podByNode: map[string]string{}}
	g.rng.Shuffle(len(f.order), func(i, j int) { f.order[i], f.order[j] = f.order[j], f.order[i] })
	for _, n := range g.nodes {
		f.podByNode[n] = g.tempPod(episodeNS, n, "app=victim")
		g.addCleanup(`patch node %s {"spec":{"unschedulable":null}}`, n)
	}
	incidents := []func(){f.agentDies, f.holderIsCutOff, f.nodeMissesMove, f.switchReturns}
	for _, i := range g.rng.Perm(len(incidents))[:2] {
		incidents[i]()
	}
	g.endEpisode()
}

// failoverEpisode generates the failures for addFailovers. order lists the nodes in random order, and the first one
// fails.
type failoverEpisode struct {
	*generator
	order     []string
	podByNode map[string]string // the client Pod of each node
}

// moveTo moves the Egress IP to holder by cordoning all other nodes.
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

// agentDies makes the holder fail silently, so that the Egress IP stays configured in its kernel. It first waits until
// the other nodes' neighbour entries for the address have expired.
func (f failoverEpisode) agentDies() {
	f.moveTo(f.order[0])
	f.add("advance %s", gossipTime)
	f.add("node-down %s silent", f.order[0])
	f.add("advance %s", gossipTime)
	f.probeAll()
	f.add("node-up %s", f.order[0])
	f.add("advance %s", gossipTime)
}

// holderIsCutOff moves the Egress IP across all nodes, and then partitions the last holder and the API server from the
// rest. The next holder must announce an address that it announced recently, while the status still names the former
// holder.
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

// nodeMissesMove pauses the agent of a client's node while the Egress IP moves. That node keeps sending to the former
// holder, which relays the packets.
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

// switchReturns stops OVS on the holder until the other nodes consider the holder dead, and then starts OVS again.
func (f failoverEpisode) switchReturns() {
	f.moveTo(f.order[0])
	f.add("ovs %s kill", f.order[0])
	f.add("advance 25s")
	f.add("settle")
	f.add("ovs %s %s", f.order[0], pick(f.generator, "start", "restore"))
	f.add("advance 3s")
	f.probeAll()
}
