package fuzz

import (
	"math/rand/v2"
	"slices"
)

// addFailovers appends two Egress IP failovers to some scenarios. Every node runs a Pod that uses the Egress. The
// failovers test the state that each node caches about the node with the Egress IP: its MAC address, and whether it is
// alive.
func (g *generator) addFailovers() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(failoverStream)<<32))
	allowed := g.profileAllows(topicEgress, topicOVS, topicPower, topicNetwork, topicWatches)
	if g.brokenNode != "" || len(g.nodes) < 3 || !allowed || !g.chance(40) {
		return
	}
	g.useNamespace(episodeNS)
	f := g.newFailoverEpisode()
	incidents := []func(){f.agentDies, f.holderIsCutOff, f.nodeMissesMove, f.switchReturns}
	for _, i := range g.rng.Perm(len(incidents))[:2] {
		incidents[i]()
	}
	g.endEpisode()
}

// addFormerHolder appends a test to some scenarios in which a node without an agent still has an Egress IP, long after
// another node has taken it. Both reply when the remaining nodes ask for the address.
func (g *generator) addFormerHolder() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(formerHolderStream)<<32))
	isPossible := g.brokenNode == "" && len(g.nodes) >= 3 && g.profileAllows(topicEgress, topicAgents, topicNetwork)
	g.maybeEpisode(12, isPossible && g.cfg.Profile != realProfile, func() {
		f := g.newFailoverEpisode()
		// The last node replies last, so a userspace switch believes it.
		last := len(g.nodes) - 1
		former := g.nodes[last]
		f.moveTo(former)
		g.add("agent %s kill", former)
		g.add("advance 3m")
		address, _ := g.poolAddresses()
		for _, n := range g.nodes[:last] {
			g.add("host %s : ip neigh flush dev eth0", n)
			g.add("probe node/%s -> %s/icmp", n, g.inFamily(address, "["+address+"]"))
		}
		g.add("advance 15s")
		g.add("settle")
		g.add("agent %s start", former)
		g.add("advance %s", gossipTime)
	})
}

// failoverEpisode generates the steps for Egress IP failovers (see addFailovers). It keeps the nodes in a shuffled
// list, and order[0] is the node that loses the Egress IP.
type failoverEpisode struct {
	*generator
	order     []string
	podByNode map[string]string // the client Pod of each node
}

// newFailoverEpisode creates an Egress, and a Pod on each node that uses it.
func (g *generator) newFailoverEpisode() failoverEpisode {
	g.tempPool()
	g.tempEgress("")
	f := failoverEpisode{generator: g, order: slices.Clone(g.nodes), podByNode: map[string]string{}}
	g.rng.Shuffle(len(f.order), func(i, j int) { f.order[i], f.order[j] = f.order[j], f.order[i] })
	for _, n := range g.nodes {
		f.podByNode[n] = g.tempPod(episodeNS, n, "app=victim")
		g.addCleanup(`patch node %s {"spec":{"unschedulable":null}}`, n)
	}
	return f
}

// moveTo moves the Egress IP to the given node, by uncordoning that node and cordoning all others.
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

// agentDies makes the node with the Egress IP fail silently, so that the address stays configured in its kernel. Before
// the failure, it waits until the other nodes' neighbour entries for the address have expired.
func (f failoverEpisode) agentDies() {
	f.moveTo(f.order[0])
	f.add("advance %s", gossipTime)
	f.add("node-down %s silent", f.order[0])
	f.add("advance %s", gossipTime)
	f.probeAll()
	f.add("node-up %s", f.order[0])
	f.add("advance %s", gossipTime)
}

// holderIsCutOff moves the Egress IP to each node in turn. It then partitions the network, with the last of these nodes
// and the API server on one side, and all other machines on the other side. The node that takes over must announce the
// address again, although it did so recently and the Egress status still names the unreachable node.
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

// nodeMissesMove pauses the agent on a client Pod's node while the Egress IP moves between two other nodes. The
// client's node keeps sending to the address's previous node, which relays the packets.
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

// switchReturns kills OVS on the node with the Egress IP, and starts OVS again after the other nodes have declared that
// node dead.
func (f failoverEpisode) switchReturns() {
	f.moveTo(f.order[0])
	f.add("ovs %s kill", f.order[0])
	f.add("advance 25s")
	f.add("settle")
	f.add("ovs %s %s", f.order[0], pick(f.generator, "start", "restore"))
	f.add("advance 3s")
	f.probeAll()
}
