package checks

import (
	"towtank/internal/netpol"
	"towtank/internal/try/finding"
)

var selectorMatchesNothing = &Check{
	ID:    finding.MatchesNothing,
	Level: finding.Warning,
	Doc:   "A selector of a policy matches no Pod or node of the input, or a rule names a Service that it lacks.",
	Remedy: "Correct the labels, or add the Pods to the input. If they are deployed separately, ignore this " +
		"check.",
	Run: func(p *Pass) { p.reportMistakes(netpol.MatchesNothing) },
}
