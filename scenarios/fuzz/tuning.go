package fuzz

import (
	"math/rand/v2"
	"regexp"

	"towtank/scenarios/lang"
)

const tuningStream randomStream = 161

// tunings has values for the settings on which no generated step depends, so that any scenario can have them. The
// timers stay close to their defaults, because some steps wait for a fixed time.
var tunings = []struct {
	name   string
	values []string
}{
	{"memberTimeout", []string{"14s", "16s"}},
	{"memberRejoin", []string{"20s", "45s"}},
	{"auditEvery", []string{"20s", "45s"}},
	{"recordsPerSecond", []string{"1000", "10000"}},
	{"domainRepliesPerSecond", []string{"2000", "50000"}},
	// These networks contain the hosts with domain names. No generated step expects an Egress IP there.
	{"exceptCIDRs", []string{"172.18.0.192/26,fd00:18::192/128", "172.18.0.200/29"}},
}

// addTuning gives a few scenarios other values for the settings in tunings, or a serviceProxyName. It inserts no steps
// except options, so the seed's other steps stay the same.
func (g *generator) addTuning() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(tuningStream)<<32))
	if g.cfg.Profile == SweepProfile {
		return
	}
	file := lang.File{Lines: g.lines}
	for _, setting := range tunings {
		if g.chance(4) && !file.Sets(setting.name) {
			g.prependOption(setting.name, pick(g, setting.values...))
		}
	}
	// A dirty node has kube-proxy's rules, which would take over a Service when a step removes its label.
	if g.chance(6) && !g.dirty {
		g.useProxyName()
	}
}

// serviceMetadata matches the start of a generated Service, up to the first field of its metadata.
var serviceMetadata = regexp.MustCompile(`kind: Service\nmetadata: \{`)

// useProxyName sets serviceProxyName, and gives every Service the matching label, so that the expectations of the other
// steps stay valid. Some of those steps change or remove the label.
func (g *generator) useProxyName() {
	g.prependOption("serviceProxyName", "towtank")
	labelled := []byte("${0}labels: {service.kubernetes.io/service-proxy-name: towtank}, ")
	for i := range g.files {
		g.files[i].Data = serviceMetadata.ReplaceAll(g.files[i].Data, labelled)
	}
}
