package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"towtank/agent/config"
)

// addFailovers appends two Egress IP failovers to some scenarios. Every node runs a Pod that uses the Egress. The
// failovers test the state that each node caches about the node with the Egress IP: its MAC address, and whether it is
// alive. In some scenarios, a zone then loses its only gateway.
func (g *generator) addFailovers() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(failoverStream)<<32))
	allowed := g.profileAllows(topicEgress, topicOVS, topicPower, topicNetwork, topicWatches)
	if g.brokenNode != "" || len(g.nodes) < 3 || !allowed {
		return
	}
	g.maybeEpisode(40, true, g.holderFailsTwice)
	g.maybeEpisode(25, g.opts.TrafficMode != config.NoEncap, g.zoneLosesGateway)
}

func (g *generator) holderFailsTwice() {
	f := g.newFailoverEpisode()
	incidents := []func(){f.agentDies, f.holderIsCutOff, f.nodeMissesMove, f.switchReturns}
	for _, i := range g.rng.Perm(len(incidents))[:2] {
		incidents[i]()
	}
}

// zoneLosesGateway gives an Egress one gateway in each of two zones, and takes one of them away for a while. The nodes
// keep their new zones.
func (g *generator) zoneLosesGateway() {
	order := g.rng.Perm(len(g.nodes))
	gateway := g.nodes[order[0]]
	worker := g.nodes[order[1]]
	remote := g.nodes[order[2]]
	for _, label := range [][2]string{{gateway, "a"}, {worker, "a"}, {remote, "b"}} {
		g.add("label node/%s topology.kubernetes.io/zone=%s", label[0], label[1])
	}
	first, second := g.poolAddresses()
	for i, pool := range [][2]string{{first, gateway}, {second, remote}} {
		g.tempObject("ExternalIPPool", fmt.Sprint("zone", i), "", fmt.Sprintf(
			"spec: {ipRanges: [{start: %q, end: %[1]q}], nodeSelector: {matchLabels: {kubernetes.io/hostname: %s}}}",
			pool[0], pool[1]))
	}
	g.tempObject("Egress", "stage", "",
		"spec: {appliedTo: {podSelector: {matchLabels: {app: victim}}}, externalIPPools: [zone0, zone1]}")
	pods := []string{g.tempPod(episodeNS, worker, "app=victim"), g.tempPod(episodeNS, remote, "app=victim")}
	probeAll := func() {
		g.settle()
		for _, pod := range pods {
			g.add("probe %s -> ext", pod)
		}
	}
	probeAll()
	selectNode := func(name string) string {
		return fmt.Sprintf(
			`patch externalippool zone0 {"spec":{"nodeSelector":{"matchLabels":{"kubernetes.io/hostname":%q}}}}`, name)
	}
	outages := [][2]string{
		{selectNode("none"), selectNode(gateway)},
		{"node-down " + gateway, "node-up " + gateway},
		{"ovs " + gateway + " kill", "ovs " + gateway + " start"},
	}
	for _, step := range pick(g, outages...) {
		g.add("%s", step)
		g.add("advance %s", gossipTime)
		probeAll()
	}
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
		g.add("advance 320s") // longer than the default agentGrace
		address, _ := g.poolAddresses()
		for _, n := range g.nodes[:last] {
			g.add("host %s : ip neigh flush dev eth0", n)
			g.add("probe node/%s -> %s/icmp", n, g.inFamily(address, "["+address+"]"))
		}
		g.add("advance 15s")
		g.add("settle")
		for _, n := range g.nodes[:last] {
			g.add("probe %s -> ext", f.podByNode[n])
		}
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
