package checks

import (
	"slices"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/needs"
)

var configuredServiceMissing = &Check{
	ID:     "configured-service-missing",
	Level:  finding.Warning,
	Doc:    "With --against: a setting named a Service, and now names one that the input does not have.",
	Remedy: "Correct the name, or add the Service to the input.",
	Run: func(p *Pass) {
		if p.Plan == nil || p.earlier == nil {
			return
		}
		has := func(list []needs.Need, n needs.Need) bool {
			return slices.ContainsFunc(list, func(other needs.Need) bool {
				other.Field = n.Field
				other.Port = n.Port
				return other == n
			})
		}
		for _, now := range p.Plan.Dangling {
			for _, was := range p.earlier.Needs {
				isSame := was.WorkloadID == now.WorkloadID && was.Source == now.Source
				if isSame && p.TestsNamespace(now.Namespace) &&
					!has(p.Plan.Needs, was) && !has(p.earlier.Dangling, now) {
					p.Report(now.WorkloadID, now.Field, now.Source,
						"%s: %s named Service %s/%s, and now names no Service of the input",
						p.InputID(now.WorkloadID), now.Source, was.Namespace, was.Service)
				}
			}
		}
	},
}
