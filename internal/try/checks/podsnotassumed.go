package checks

import "towtank/internal/try/finding"

var podsNotAssumed = &Check{
	ID:     "pods-not-assumed",
	Level:  finding.Warning,
	Doc:    "Policies name more Pods that the input lacks than the simulated cluster has room for.",
	Remedy: "Add the Pods to the input, or test one namespace at a time.",
	Run: func(p *Pass) {
		if p.NotAssumed > 0 {
			p.Report("", "", "",
				"%d Pods that policies name and the input lacks were not assumed, because the simulated "+
					"cluster has no room for them; their connections are not tested", p.NotAssumed)
		}
	},
}
