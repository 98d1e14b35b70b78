package checks

import "towtank/internal/try/finding"

var configuredPortMissing = &Check{
	ID:     "configured-port-missing",
	Level:  finding.Warning,
	Doc:    "A container is configured to connect to a port that the Service does not have.",
	Remedy: "Correct the port in the setting, or add it to the Service.",
	Run: func(p *Pass) {
		for _, n := range p.Needs {
			if n.To != nil && n.Port != 0 && len(n.Lines) == 0 && len(n.To.Lines) > 0 && !n.To.IsNameOnly() {
				target := configuredTarget(n)
				p.Report(n.WorkloadID, n.Field, target, "%s is configured to dial %s (%s), but %s has no such port",
					n.From.ID, target, n.Source, n.To.ID)
			}
		}
	},
}
