package checks

import (
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
)

var routeBlocked = &Check{
	ID:     "route-blocked",
	Level:  finding.Warning,
	Doc:    "A policy keeps the controller of an Ingress or a route from the Pods behind it.",
	Remedy: "Admit the controller's Pods, with a namespaceSelector for their namespace.",
	Run: func(p *Pass) {
		for _, l := range p.Lines {
			if l.Kind == facts.ToRoute && l.Groups[0].Verdict() == facts.Blocked {
				p.Report(l.Object, "", "", "the controller of %s cannot reach a backend: %s", l.Object,
					l.Groups[0].Why(nil)[0].Text())
			}
		}
	},
}
