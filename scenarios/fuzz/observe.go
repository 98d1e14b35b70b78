package fuzz

import (
	"slices"

	"towtank/scenarios/lang"
)

// addObservation makes the nodes of some scenarios write flow records for allowed connections. Recording is either
// always on, or is turned on for a minute before some settle steps. addObservation runs after the main steps have been
// generated, so it does not change them.
func (g *generator) addObservation() {
	g.reseed(observeStream)
	switch {
	case g.cfg.Profile == SweepProfile: // a sweep counts the agents' writes
	case g.chance(25):
		option := lang.Option{Settings: []lang.Setting{{Key: "flowLog", Value: "all"}}}
		g.lines = slices.Insert(g.lines, 0, lang.Line{Step: option})
	case g.chance(15):
		watch := lang.Line{Step: lang.Observe{Node: lang.NodeRef{Name: lang.AllNodes}}}
		for i := len(g.lines) - 1; i >= 0; i-- {
			if _, settles := g.lines[i].Step.(lang.Settle); settles && g.chance(30) {
				g.lines = slices.Insert(g.lines, i, watch)
			}
		}
	}
}
