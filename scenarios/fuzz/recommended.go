package fuzz

import "towtank/scenarios/lang"

// generatedDefaults is the value of the option defaults in generated scenarios. It selects the same agent settings as
// the latest version. Later versions also fail a step that has no subject, which random steps often lack.
const generatedDefaults = "0.7"

// addRecommendedSettings selects the latest recommended settings in two of any four consecutive seeds, one on each
// datapath. Together with the random choice of addPlacementOptions, five seeds in eight have them.
//
// It runs after the last step is generated, because reseed depends on the number of lines: a seed has the same steps
// with and without this option.
func (g *generator) addRecommendedSettings() {
	file := lang.File{Lines: g.lines}
	if g.seed%4 < 2 && !file.Sets("defaults") {
		g.prependOption("defaults", generatedDefaults)
	}
}
