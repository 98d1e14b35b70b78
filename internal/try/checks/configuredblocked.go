package checks

import (
	"strings"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/lists"
)

var configuredBlocked = &Check{
	ID:     "configured-connection-blocked",
	Level:  finding.Warning,
	Doc:    "A container is configured to connect to a Service or to an outside host, and a policy blocks that.",
	Remedy: "Allow the connection, or remove the setting.",
	Run: func(p *Pass) {
		for _, n := range p.Needs {
			var blocking []string
			open := false
			for _, l := range n.Lines {
				if o := l.Of(n.From.Client); o.Verdict() == facts.Blocked {
					blocking = lists.Union(blocking, facts.Blockers(o.Why(n.From.Client))...)
				} else if n.To != nil {
					open = open || o != nil && n.Port == 0 // any of its ports will do
				} else {
					open = open || l.DomainHeading() != ""
				}
			}
			if open || len(blocking) == 0 {
				continue
			}
			by := "which is blocked by " + strings.Join(blocking, " and ")
			if n.To != nil && len(blocking) == 1 {
				by = "which " + blocking[0] + " blocks"
			}
			p.Report(n.Of, n.Field, dialled(n), "%s is configured to dial %s (%s), %s", n.From.ID, dialled(n), n.Source,
				by)
		}
	},
}
