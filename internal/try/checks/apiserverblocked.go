package checks

import (
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/lib/lists"
)

var apiServerBlocked = &Check{
	ID:     "api-server-blocked",
	Level:  finding.Warning,
	Doc:    "A workload's service account has a role, and a policy blocks the API server.",
	Remedy: "Allow the endpoints of the Service kubernetes, or set automountServiceAccountToken to false.",
	Run: func(p *Pass) {
		api := p.ByID[facts.APITarget]
		if api == nil {
			return
		}
		for _, w := range p.Tested() {
			bound := w.Clients[0].Input.HasRoleBinding
			o := api.Of(w.Client)
			if blocking := facts.Blockers(o.Why(w.Client)); bound && o.Verdict() == facts.Blocked && len(blocking) > 0 {
				p.ReportFor(w, blocking[0],
					"the API server is cut off for workloads whose service accounts have a role: ",
					". It is blocked by "+lists.Summarize(blocking))
			}
		}
	},
}
