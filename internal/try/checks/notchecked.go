package checks

import (
	"slices"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
)

var changeNotChecked = &Check{
	ID:    finding.ChangeNotChecked,
	Level: finding.Warning,
	Doc: "With --against: a kind or a field that may affect the network has changed, and is not evaluated. Changes " +
		"that were not read, or that are hidden, have the IDs input-not-read and duplicate-object.",
	Remedy: "Review the change yourself. If no change of the object can affect the network, ignore this check for it.",
	Run: func(p *Pass) {
		if p.Plan == nil || p.earlier == nil {
			return
		}
		changes := slices.Concat(
			p.Plan.NotCheckedSince(p.earlier),
			p.Plan.UntestedEgressEdits(p.earlier, testedEgresses(p.Facts)),
			p.Plan.UntestedEgressRemovals(p.earlier, testedEgresses(p.earlierFacts)),
		)
		for _, f := range changes {
			// f repeats the text of the input-not-read warning about the same object, so remove that warning.
			p.findings = slices.DeleteFunc(p.findings, func(g finding.Finding) bool {
				return g.Check == f.Check && g.Key == "" && g.Object == f.Object && g.Check == finding.InputNotRead
			})
			if f.Line == 0 && f.File != "" {
				_, line := p.Plan.Place(f.Object, f.Field)
				f.Line = max(line, 1)
			}
			p.findings = append(p.findings, f)
		}
	},
}

var nothingReached = &Check{
	ID:     finding.NothingReached,
	Level:  finding.Warning,
	Doc:    "No client is known to reach any Service or workload. It is a note if policies block them all.",
	Remedy: "Add the parts that the other findings name, or the clients, to the input.",
	Run: func(p *Pass) {
		verdicts := map[facts.Verdict]bool{}
		for _, l := range p.Lines {
			for _, g := range l.Groups {
				isSelf := g.Clients.Len() == 1 && p.Clients[g.Clients.First()] == l.Self()
				if l.IsTested() && l.IsShown() && !isSelf {
					verdicts[g.Verdict()] = true
					verdicts[facts.Reached] = verdicts[facts.Reached] || (g.Passed && g.Verdict() == facts.Blocked)
				}
			}
		}
		isUnread := func(f finding.Finding) bool { return f.Check == finding.InputNotRead }
		switch {
		case verdicts[facts.Reached], verdicts[facts.Unreached]:
		case verdicts[facts.Blocked] && !verdicts[facts.Unknown]:
			p.Report("", "", "", "no target is reached, because policies block them all")
			p.findings[len(p.findings)-1].Level = finding.Note
		case verdicts[facts.Unknown], slices.ContainsFunc(p.findings, isUnread):
			p.Report("", "", "", "no target is known to be reached, so this run confirms nothing")
		}
	},
}

// testedEgresses returns the names of the Egresses through which a simulated Pod leaves the cluster. f may be nil.
func testedEgresses(f *facts.Facts) map[string]bool {
	if f == nil {
		return nil
	}
	tested := map[string]bool{}
	for _, e := range f.Egresses {
		tested[e.Name] = !e.Pods.Empty() && len(e.Status.Holders()) > 0
	}
	return tested
}
