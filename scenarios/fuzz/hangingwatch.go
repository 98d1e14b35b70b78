package fuzz

import (
	"fmt"
	"math/rand/v2"
)

const hangingWatchStream randomStream = 211

// addHangingWatch appends to some scenarios a restart of an agent after which one of its watches hangs.
func (g *generator) addHangingWatch() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(hangingWatchStream)<<32))
	if g.brokenNode != "" || len(g.nodes) < 2 || g.cfg.Profile == realProfile || g.cfg.Profile == SweepProfile {
		return
	}
	possible := g.profileAllows(topicAgents, topicWatches) && !g.fewClusterIPs && g.hasSpareAddresses()
	g.maybeEpisode(60, possible && !g.usesClusterPolicies, g.changeServiceBeforeHangingWatch)
}

// changeServiceBeforeHangingWatch changes a Service with session affinity while its client's agent is down. The agent
// then starts without a watch that Services do not need. The probes state their results, because the invariants do not
// judge a node whose watch hangs.
func (g *generator) changeServiceBeforeHangingWatch() {
	order := g.rng.Perm(len(g.nodes))
	home, away := g.nodes[order[0]], g.nodes[order[1]]
	client := g.tempPod(episodeNS, home, "")
	former := g.tempPod(episodeNS, away, "app=former")
	next := g.tempPod(episodeNS, away, "app=next")
	service := episodeNS + "/restarted"
	g.tempObject("Service", service, "",
		"spec: {selector: {app: former}, ports: [{port: 80, targetPort: 8080}], sessionAffinity: ClientIP}")
	probe := fmt.Sprintf("probe %s -> svc/%s", client, service)
	g.add("advance %s", gossipTime)
	g.settle()
	g.add("%s expect ok backend=%s", probe, former)

	g.add("agent %s kill", home)
	g.add(`patch service %s {"spec":{"selector":{"app":"next"}}}`, service)
	if g.chance(30) {
		g.add(`patch service %s {"spec":{"sessionAffinity":"None","sessionAffinityConfig":null}}`, service)
	}
	g.add("watch %s hold %s", home, pick(g, "egress", "externalippool", "ippool", "namespace", "pod"))
	g.add("agent %s start", home)
	g.add("advance %s", pick(g, "5s", "5s", pastDeadline))
	g.add("%s expect ok backend=%s", probe, next)
	g.add("watch %s release", home)
	g.add("advance %s", gossipTime)
	g.settle()
}
