package fuzz

import (
	"fmt"
	"strings"
)

// loweredStandIns is the lowered limit on how many external IPv4 addresses the agents serve (the threshold standIns).
// It is still high enough that only the Service from floodAddresses exceeds its namespace's quota.
const loweredStandIns = 48

// chooseThresholds lowers some of the agent's internal size limits in about half of the scenarios, so that a few nodes
// and Pods exercise the code for large clusters.
func (g *generator) chooseThresholds() {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(thresholdStream)
	if g.cfg.Profile == realProfile || g.chance(50) {
		return
	}
	var set []string
	lower := func(name string, values ...int) bool {
		if g.chance(40) {
			return false
		}
		set = append(set, fmt.Sprintf("%s:%d", name, pick(g, values...)))
		return true
	}
	if !g.usesAntrea { // the model of Antrea is derived from Towtank's flows, and has no split groups
		lower("groupBits", 4, 5)
	}
	lower("buckets", 2)
	lower("groupIDBits", 2, 3)
	lower("firstPortion", 1, 2)
	lower("wirings", 1, 2)
	lower("conjunctions", 1, 2)
	lower("relayPeers", 1)
	if lower("ruleHashBits", 1, 2) {
		set = append(set, "rulesPerHash:1")
	}
	g.fewStandIns = lower("standIns", loweredStandIns)
	if len(set) > 0 {
		g.add("option thresholds=%s", strings.Join(set, ","))
	}
}
