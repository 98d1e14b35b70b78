package fuzz

import (
	"fmt"
	"math/rand/v2"
)

// emptyAddressField returns the YAML line `egressIP: ""` in a third of the calls, and otherwise "". Applying that line
// again clears the allocated address in the spec. The choice consumes no numbers from the caller's random stream.
func (g *generator) emptyAddressField() string {
	saved := g.rng
	defer func() { g.rng = saved }()
	g.reseed(editStream)
	return pick(g, "", "", "\n  egressIP: \"\"")
}

// addEdits appends to some scenarios edits of an Egress and its pool that must not take an address away. A Pod sends
// packets throughout, and an agent or the controller may restart right after an edit.
func (g *generator) addEdits() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(editStream)<<32))
	if g.cfg.Profile == realProfile || g.brokenNode != "" || !g.profileAllows(topicEgress) || !g.chance(25) {
		return
	}
	g.useNamespace(episodeNS)
	g.tempPool()
	emptied := []string{`{"egressIP":""}`, `{"egressIP":null}`}
	if g.chance(50) {
		g.tempEgress("")
	} else {
		g.tempObject("Egress", "stage", "",
			"spec: {appliedTo: {podSelector: {matchLabels: {app: victim}}}, externalIPPools: [stage, stage]}")
		emptied = []string{`{"egressIPs":["",""]}`, `{"egressIPs":[""]}`, `{"egressIPs":null}`}
	}
	pod := g.tempPod(episodeNS, g.anyNode(), "app=victim")
	g.add("settle")
	for range g.between(2, 4) {
		if g.chance(50) {
			g.editPoolRanges()
			g.add("step %d", pick(g, 1, 10, 100))
		}
		g.emptyAddresses(pod, pick(g, emptied...))
	}
	g.endEpisode()
}

// editPoolRanges gives the pool of tempPool a second range that is reversed, has two IP families, overlaps the first,
// or is valid.
func (g *generator) editPoolRanges() {
	first, second := g.poolAddresses()
	span := func(start, end string) string { return fmt.Sprintf(`{"start":%q,"end":%q}`, start, end) }
	unused := g.inFamily("172.18.0.82", "fd00:18::82")
	twoFamilies := span("172.18.0.82", "fd00:18::82")
	added := pick(g, span(unused, first), twoFamilies, span(second, unused), span(unused, unused))
	g.add(`patch externalippool stage {"spec":{"ipRanges":[%s,%s]}}`, span(first, second), added)
}

// emptyAddresses patches the spec of the Egress "stage", and probes from the Pod before and after the controller has
// written the addresses back. Sometimes the patch also removes the annotations, as replacing the object does.
func (g *generator) emptyAddresses(pod, spec string) {
	controllerStops := g.profileAllows(topicController) && g.chance(50)
	if controllerStops {
		g.add("agent controller kill")
	}
	g.add(`patch egress stage {%s"spec":%s}`, pick(g, "", `"metadata":{"annotations":null},`), spec)
	if g.profileAllows(topicAgents) && g.chance(40) {
		g.add("agent %s restart", g.anyNode())
	}
	g.add("advance %s", pick(g, "1ms", "50ms", "3s"))
	g.add("probe %s -> ext", pod)
	if controllerStops {
		g.add("agent controller start")
	}
	g.add("settle")
	g.add("probe %s -> ext", pod)
}
