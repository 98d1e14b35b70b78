package fuzz

import (
	"bytes"
	"math/rand/v2"
	"slices"

	"towtank/agent/config"
	"towtank/scenarios/lang"
	"towtank/sim/underlay"
)

const underlayStream randomStream = 160

// addUnderlayOptions gives some scenarios the options transportInterface and noSNAT. It only inserts options, so the
// seed's other steps stay the same.
func (g *generator) addUnderlayOptions() {
	g.rng = rand.New(rand.NewPCG(g.seed, uint64(underlayStream)<<32))
	if g.cfg.Profile == SweepProfile || g.usesAntrea || g.keepsAntrea {
		return
	}
	hasTransportInterface := g.chance(8) && !g.setsInternalIPs
	if hasTransportInterface {
		g.prependOption(underlay.TransportInterface, "eth0")
	}
	// External hosts have routes only to the Pod CIDRs, and a dirty node masquerades Pods by flannel's rules.
	hasIPPool := func(m lang.Manifest) bool { return bytes.Contains(m.Data, []byte("kind: IPPool")) }
	routable := !slices.ContainsFunc(g.files, hasIPPool) && !g.usesNetworks && !g.dirty
	isRouted := slices.Contains([]string{config.NoEncap, config.Hybrid}, g.opts.TrafficMode)
	// With both options, a strict rp_filter drops the replies from an InternalIP, as the manual says.
	isFiltered := hasTransportInterface && slices.ContainsFunc(g.lines, setsReversePathFilter)
	if isRouted && routable && !isFiltered && g.chance(50) {
		g.prependOption(underlay.NoSNAT, "true")
	}
}

func (g *generator) prependOption(name, value string) {
	option := lang.Option{Settings: []lang.Setting{{Key: name, Value: value}}}
	g.lines = slices.Insert(g.lines, 0, lang.Line{Step: option})
}
