package checks

import (
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
)

var webhookBlocked = &Check{
	ID:     "webhook-blocked",
	Level:  finding.Warning,
	Doc:    "A policy keeps the API server from a webhook or an APIService.",
	Remedy: "Admit every client on the webhook's port, because the API server is no Pod.",
	Run: func(p *Pass) {
		for _, l := range p.Lines {
			if l.Kind == facts.ToWebhook && l.Groups[0].Verdict() == facts.Blocked {
				p.Report(l.Object, "", "", "the API server cannot call %s, unless its Pods happen to run on the API "+
					"server's node: %s", l.Object, l.Groups[0].Why(nil)[0].Text())
			}
		}
	},
}
