package checks

import (
	"towtank/internal/try/finding"
	"towtank/lib/lists"
)

var enginesDisagree = &Check{
	ID:     "internal-disagreement",
	Level:  finding.Warning,
	Doc:    "A simulated switch contradicts the computed policies, so the connection is shown as not known.",
	Remedy: "This is a bug in Towtank. Please report it with the input.",
	Run: func(p *Pass) {
		if len(p.Disagreements) > 0 {
			p.Report("", "", "",
				"the simulated switches and the computed policies disagree about %s. This is a bug in "+
					"Towtank", lists.Summarize(p.Disagreements))
		}
	},
}
