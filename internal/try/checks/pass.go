package checks

import (
	"fmt"

	"towtank/internal/ground/plain"
	"towtank/internal/netpol"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
)

// Pass gives a check the facts of one cluster, and collects its findings.
type Pass struct {
	*facts.Facts
	// earlier is nil unless two versions are compared.
	earlier  *plan.Plan
	check    *Check
	findings []finding.Finding
	// policyMistakes is nil until a check asks for them.
	policyMistakes *[]netpol.Mistake
}

// Report adds a finding about a field of an object. key is as in finding.Finding.
func (p *Pass) Report(object, field, key, format string, a ...any) {
	p.findings = append(p.findings, finding.Finding{Check: p.check.ID, Object: p.GivenAs(object), Field: field, Key: key,
		Text: plain.Line(fmt.Sprintf(format, a...))})
}

// ReportFor adds a finding about a workload that suffers from an object, which may be "". Findings that differ only in
// the workload are printed as one, with all workloads between the two texts.
func (p *Pass) ReportFor(w *model.Workload, object, before, after string) {
	p.findings = append(p.findings, finding.Finding{Check: p.check.ID, Object: p.GivenAs(object), Others: []string{w.ID},
		Wording: func(workloads string) string { return before + workloads + after }})
}

// Tested returns the workloads of the input that can dial, and that are tested for their own sake.
func (p *Pass) Tested() (out []*model.Workload) {
	for _, w := range p.Dialling {
		if w.Rank() == 0 && w.Clients[0].Pod != nil {
			out = append(out, w)
		}
	}
	return out
}

// reportMistakes reports the fields of policies that have one kind of mistake.
func (p *Pass) reportMistakes(kind netpol.MistakeKind) {
	if p.Policies == nil {
		return
	}
	if p.policyMistakes == nil {
		var served []netpol.ServicePort
		for _, name := range lists.Sorted(p.ServiceAt) {
			for _, sp := range p.ServiceAt[name].Ports {
				for _, b := range sp.Backends() {
					if pod := b.Of.Pods[0]; pod.View != nil && p.Tried(sp.Namespace) {
						served = append(served,
							netpol.ServicePort{Service: sp.ID, Port: sp.Port, Pod: pod.Pod, Target: b.Port.First})
					}
				}
			}
		}
		p.policyMistakes = new(p.Policies.Mistakes(p.Namespace, served))
	}
	for _, m := range *p.policyMistakes {
		isOperated := kind == netpol.MatchesNothing && p.Plan != nil && p.Plan.SelectsOperated[m.Policy+" "+m.Field]
		if m.Kind == kind && !isOperated {
			p.Report(m.Policy, m.Field, m.Value, "%s: %s: %s", m.Policy, m.Field, m.Text)
			if kind == netpol.MatchesNothing && p.selectsAbsentNamespace(m) {
				p.findings[len(p.findings)-1].Level = finding.Note
			}
		}
	}
}

// configuredTarget names the target of a need as the configuration does.
func configuredTarget(n facts.Need) string {
	name := n.Host
	if n.To != nil {
		name = n.Service
		if n.Namespace != n.From.Pods[0].Namespace {
			name += "." + n.Namespace
		}
	}
	if n.Port != 0 {
		name += fmt.Sprint(":", n.Port)
	}
	return name
}
