package fuzz

import (
	"towtank/internal/agent/defaults"
	"towtank/scenarios/lang"
)

// addRecommendedSettings selects the latest recommended settings in two of any four consecutive seeds, one on each
// datapath. Together with the random choice of addPlacementOptions, five seeds in eight have them.
//
// It runs after the last step is generated, because reseed depends on the number of lines: a seed has the same steps
// with and without this option.
func (g *generator) addRecommendedSettings() {
	file := lang.File{Lines: g.lines}
	if g.seed%4 < 2 && !file.Sets("defaults") {
		g.prependOption("defaults", defaults.Latest)
	}
}
