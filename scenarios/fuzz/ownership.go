package fuzz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// addOwnershipIncidents appends to some scenarios a few incidents, such as partitions and restarts, that test the
// stability of an Egress IP. No incident may needlessly move the address to another node, or give it to another Egress.
func (g *generator) addOwnershipIncidents() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(ownershipStream)<<32))
	allowed := g.profileAllows(topicEgress, topicAgents, topicPower, topicNetwork)
	if g.brokenNode != "" || len(g.nodes) < 2 || !allowed || !g.chance(g.ownershipChance()) {
		return
	}
	g.useNamespace(episodeNS)
	o := ownershipEpisode{failoverEpisode: failoverEpisode{generator: g, order: slices.Clone(g.nodes)}}
	g.rng.Shuffle(len(o.order), func(i, j int) { o.order[i], o.order[j] = o.order[j], o.order[i] })
	if g.chance(25) {
		o.zoneGatewayIsSlow()
		g.endEpisode()
		return
	}
	g.tempPool()
	g.tempEgress("")
	o.pod = g.tempPod(episodeNS, o.order[len(o.order)-1], "app=victim")
	if o.newIPByNode[o.order[0]] == "" && g.chance(30) {
		o.kubeletReportsEgressIP()
	}
	incidents := []func(){o.standbyIsCutOff, o.allAgentsRestart, o.cableIsPulled, o.holderBootsWithoutAPI,
		o.autoscalerRemovesHolder, o.poolIsReplaced, o.nextPodHasAnotherEgress}
	for _, i := range g.rng.Perm(len(incidents))[:3] {
		o.placeOn(o.order[0])
		incidents[i]()
	}
	g.endEpisode()
}

// ownershipChance returns the probability, in percent, that addOwnershipIncidents adds its Egress IP stability tests.
// The probability is higher if the failback setting is off, because most rules that keep an address on its node apply
// only then.
func (g *generator) ownershipChance() int {
	if file := (lang.File{Lines: g.lines}); !file.Options("sim").Failback {
		return 60
	}
	return 15
}

// ownershipEpisode generates incidents that must not needlessly move an Egress IP (see addOwnershipIncidents). It keeps
// the nodes in a shuffled list. Each incident starts by steering the Egress IP to the first node, and the client Pod
// usually runs on the last node.
type ownershipEpisode struct {
	failoverEpisode
	pod string
}

// placeOn moves the Egress IP to the given node by cordoning all other nodes. It then uncordons all nodes, and waits
// for the cluster to settle.
func (o ownershipEpisode) placeOn(holder string) {
	o.moveTo(holder)
	for _, n := range o.nodes {
		o.add(`patch node %s {"spec":{"unschedulable":null}}`, n)
	}
	o.converge()
}

func (o ownershipEpisode) converge() {
	o.add("advance %s", gossipTime)
	o.add("settle")
}

// withConnection calls addIncident to add the steps of an incident. It keeps a connection open during those steps, from
// the client Pod to the external host.
func (o ownershipEpisode) withConnection(addIncident func()) {
	o.counter++
	name := fmt.Sprint("owned", o.counter)
	o.add("stream %s %s -> ext every=5s flow=one", name, o.pod)
	o.add("advance 6s")
	o.add("settle")
	addIncident()
	o.converge()
	o.add("stream-stop %s", name)
}

func (o ownershipEpisode) standbyIsCutOff() {
	o.withConnection(func() {
		o.add("partition %s | *", o.order[1])
		o.add("advance %s", pick(o.generator, "3s", "35s"))
		o.add("heal")
	})
}

func (o ownershipEpisode) allAgentsRestart() {
	o.withConnection(func() {
		for _, n := range o.nodes {
			o.add("agent %s kill", n)
		}
		o.add("advance 2s")
		// The first agent gives up waiting for the others, and must find them by pings. The pause is long enough for a
		// faulty agent to take the address, and shorter than the setting memberTimeout.
		pause := "9s"
		for _, n := range slices.Backward(o.order) {
			o.add("agent %s start", n)
			o.add("advance %s", pause)
			pause = "500ms"
		}
	})
}

// cableIsPulled cuts the node with the Egress IP off from the network until another node has taken the address. It then
// heals the partition while a connection is open. With failback off, the address must stay on its new node.
func (o ownershipEpisode) cableIsPulled() {
	o.add("partition %s | *", o.order[0])
	o.converge()
	o.withConnection(func() { o.add("heal") })
}

// holderBootsWithoutAPI reboots the node with the Egress IP while no node can reach the API server. The address
// therefore moves without an update of the Egress status.
func (o ownershipEpisode) holderBootsWithoutAPI() {
	o.add("partition api | %s", strings.Join(o.nodes, ","))
	o.add("node-down %s", o.order[0])
	o.converge()
	o.add("node-up %s", o.order[0])
	o.add("heal")
	o.converge()
}

func (o ownershipEpisode) autoscalerRemovesHolder() {
	key := pick(o.generator, "ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted")
	o.withConnection(func() {
		o.add(`patch node %s {"spec":{"taints":[{"key":%q,"effect":"NoSchedule"}]}}`, o.order[0], key)
	})
	o.add(`patch node %s {"spec":{"taints":null}}`, o.order[0])
}

// kubeletReportsEgressIP makes the Egress IP the InternalIP of its holder for a while, as Talos does. An agent or the
// controller restarts meanwhile. It leaves the other nodes cordoned.
func (o ownershipEpisode) kubeletReportsEgressIP() {
	holder := o.order[0]
	report := func(ips []string) {
		var list []string
		for _, ip := range ips {
			list = append(list, fmt.Sprintf(`{"type":"InternalIP","address":%q}`, ip))
		}
		o.add(`patch node %s {"status":{"addresses":[%s]}}`, holder, strings.Join(list, ","))
	}
	k := 11 + slices.Index(o.nodes, holder)
	own := strings.Split(o.inFamilies(fmt.Sprint("172.18.0.", k), fmt.Sprint("fd00:18::", k)), ",")
	egressIP, _ := o.poolAddresses()
	o.add(`patch egress stage {"spec":{"egressIP":%q}}`, egressIP)
	o.add("annotate node/%s node.antrea.io/max-egress-ips=255", holder)
	o.moveTo(holder)
	o.converge()
	o.withConnection(func() {
		report(append([]string{egressIP}, own[1:]...))
		o.converge()
		o.add("agent %s restart", pick(o.generator, holder, o.order[1], "controller"))
		o.converge()
		report(own)
	})
	o.setsInternalIPs = true
}

// poolIsReplaced makes two Egresses request addresses in the reverse of their original order. It creates a second
// Egress and deletes the first. It then either deletes the pool or clears the address of the second Egress. Finally it
// applies the pool and the first Egress again.
func (o ownershipEpisode) poolIsReplaced() {
	outer := o.cleanupSteps
	o.cleanupSteps = nil
	o.secondEgress()
	o.add("settle")
	o.add("delete egress stage")
	o.add("settle")
	o.add("%s", pick(o.generator, "delete externalippool stage", `patch egress second {"spec":{"egressIP":null}}`))
	o.add("settle")
	if o.chance(50) {
		o.add("agent controller restart")
	}
	inner := o.cleanupSteps
	o.tempPool()
	o.add("settle")
	o.tempEgress("")
	o.cleanupSteps = inner
	o.endEpisode()
	o.cleanupSteps = outer
}

func (o ownershipEpisode) secondEgress() {
	o.tempObject("Egress", "second", "",
		"spec: {appliedTo: {podSelector: {matchLabels: {app: second}}}, externalIPPool: stage}")
}

// nextPodHasAnotherEgress relabels the client Pod back and forth between two Egresses whose addresses are on the same
// node. Before each change, the Pod sends UDP from the same source port.
func (o ownershipEpisode) nextPodHasAnotherEgress() {
	outer := o.cleanupSteps
	o.cleanupSteps = nil
	o.secondEgress()
	o.placeOn(o.order[0])
	for _, app := range []string{"second", "victim"} {
		o.add("probe %s -> ext:8080/udp sport=514", o.pod)
		o.add(`patch pod %s {"metadata":{"labels":{"app":%q}}}`, o.pod, app)
		o.add("settle")
	}
	o.endEpisode()
	o.cleanupSteps = outer
}

// zoneGatewayIsSlow creates an Egress with two pools, one of which selects only node n1. While a connection is open, it
// kills the agent of n1 for longer than memberTimeout. The Pod must keep using n1.
func (o ownershipEpisode) zoneGatewayIsSlow() {
	o.tempZonedEgress()
	const zone = "topology.kubernetes.io/zone"
	client := o.nodes[len(o.nodes)-1]
	for _, n := range []string{"n1", client} {
		o.add("label node/%s %s=owned", n, zone)
	}
	if len(o.nodes) > 2 {
		o.add(`patch node %s {"spec":{"unschedulable":true}}`, client)
		o.addCleanup(`patch node %s {"spec":{"unschedulable":null}}`, client)
	}
	o.pod = o.tempPod(episodeNS, client, "app=victim")
	o.converge()
	o.withConnection(func() {
		o.add("agent n1 kill")
		// This outlasts the short agentGrace of some seeds. It stays within the four minutes for which the invariants
		// require a zone's only gateway to keep its address.
		o.add("advance 2m")
		o.add("agent n1 start")
	})
}
