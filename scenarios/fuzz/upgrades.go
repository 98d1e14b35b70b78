package fuzz

import (
	"math/rand/v2"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

const gossipStream randomStream = 171

// addGossipIncidents appends the phases that test the protocol between agents to some scenarios.
func (g *generator) addGossipIncidents() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(gossipStream)<<32))
	isExcluded := g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile
	allowed := g.profileAllows(topicEgress, topicAgents, topicPower, topicNetwork)
	if isExcluded || g.brokenNode != "" || len(g.nodes) < 2 || !allowed {
		return
	}
	if g.chance(20) {
		g.addUpgrade()
	}
	if file := (lang.File{Lines: g.lines}); !file.Options("sim").Failback && g.chance(40) {
		g.addSplit()
	}
	if g.profileAllows(topicOVS) && g.chance(20) {
		g.addReboot()
	}
}

// addUpgrade replaces all agents, node by node. A fault happens in the middle of the rollout.
func (g *generator) addUpgrade() {
	g.useNamespace(episodeNS)
	firstSimOnly := len(g.lines)
	u := upgradeEpisode{g.newFailoverEpisode()}
	g.tempObject("Service", episodeNS+"/upgraded", "annotations: {service.antrea.io/external-ip-pool: stage}",
		"spec: {type: LoadBalancer, selector: {app: victim}, ports: [{port: 80, targetPort: 8080}]}")
	u.probeAll()
	u.rollOut()
	g.endEpisode()
	for i := firstSimOnly; i < len(g.lines); i++ {
		g.lines[i].Only = []string{"sim"}
	}
}

// upgradeEpisode generates the steps of addUpgrade.
type upgradeEpisode struct{ failoverEpisode }

// rollOut restarts each agent.
func (u upgradeEpisode) rollOut() {
	faultAfter := u.rng.IntN(len(u.order) - 1)
	for i, node := range u.order {
		if u.chance(30) { // The new image takes a while to arrive.
			u.add("agent %s kill", node)
			u.add("advance %s", pick(u.generator, "300ms", "5s"))
		}
		u.add("agent %s restart", node)
		u.add("settle")
		if i == faultAfter {
			u.addFault()
		}
	}
	u.add("advance %s", gossipTime)
	u.probeAll()
	u.add("probe ext -> lb/%s/upgraded", episodeNS)
}

// addFault disturbs a random node, probes while the fault lasts, and repairs the node.
func (u upgradeEpisode) addFault() {
	fault := pick(u.generator,
		lastingFault{begin: `patch node NODE {"spec":{"unschedulable":true}}`,
			end: `patch node NODE {"spec":{"unschedulable":null}}`},
		lastingFault{begin: "partition NODE | *", end: "heal"},
		lastingFault{begin: "agent NODE pause", end: "agent NODE resume"},
		lastingFault{begin: "node-down NODE", end: "node-up NODE"},
	)
	faulty := pick(u.generator, u.order...)
	u.add("%s", strings.ReplaceAll(fault.begin, "NODE", faulty))
	u.add("advance %s", pick(u.generator, "2s", "25s"))
	for _, node := range remove(slices.Clone(u.nodes), faulty) {
		u.add("probe %s -> ext", u.podByNode[node])
	}
	u.add("%s", strings.ReplaceAll(fault.end, "NODE", faulty))
	u.add("advance %s", gossipTime)
	u.probeAll()
}

// addSplit divides the nodes into two sides that declare each other dead, so that both hold an Egress IP. When the
// partition ends, the address must stay on the node that took it last. It requires failback to be off.
func (g *generator) addSplit() {
	g.useNamespace(episodeNS)
	f := g.newFailoverEpisode()
	former := f.order[0]
	latest := f.order[1]
	f.leaveRoomOnlyOn(former, latest)
	f.moveTo(former)
	g.add(`patch node %s {"spec":{"unschedulable":null}}`, latest)
	// A node that loses two others at once suspects its own network, so an odd node is switched off beforehand.
	var sides [2][]string
	for i, node := range f.order {
		if len(f.order) == 3 && i == 2 {
			g.add("node-down %s", node)
			g.addCleanup("advance %s", gossipTime)
			g.addCleanup("node-up %s", node)
		} else {
			sides[i%2] = append(sides[i%2], node)
		}
	}
	g.add("advance %s", gossipTime)
	g.add("partition %s | %s", strings.Join(sides[0], ","), strings.Join(sides[1], ","))
	g.add("advance 30s")
	g.add("heal")
	g.add("advance %s", gossipTime)
	g.add("settle")
	g.add("expect-status egress stage status.egressNode=%s", latest)
	g.endEpisode()
}
