package checks

import (
	"fmt"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/sim/netpol"
)

// Pass is the argument of a check's Run function. It gives the check the connection results of one cluster, and
// collects the findings.
type Pass struct {
	*facts.Facts
	// earlier is the plan of the earlier version. It is nil unless two versions are compared.
	earlier *plan.Plan
	// earlierFacts are the results of that version. They are nil if it was not simulated.
	earlierFacts *facts.Facts
	check        *Check
	findings     []finding.Finding
	// failuresAreErrors is set if the findings of connection-fails count. They do not in a comparison or a replay.
	failuresAreErrors bool
	// policyMistakes caches the mistakes that the reference model finds. It is nil until a check needs them.
	policyMistakes *[]netpol.Mistake
}

// Report adds a finding for the check that is running. The parameter "object" is the ID of the Kubernetes object that
// has the problem, and "field" is the path of the field in that object. The parameter "key" distinguishes findings
// about the same field. The message is formatted as by fmt.Sprintf.
func (p *Pass) Report(object, field, key, format string, a ...any) {
	p.findings = append(p.findings, finding.Finding{
		Check:  p.check.ID,
		Object: p.InputID(object),
		Field:  field,
		Key:    key,
		Text:   escape.Line(fmt.Sprintf(format, a...)),
	})
}

// ReportFor adds a finding, for the check that is running, about a problem that affects the workload w. objectID
// identifies the object that causes the problem, and may be "".
//
// The function Run later merges findings that differ only in their workload. The final message is the argument prefix,
// then the list of affected workloads, then the argument suffix.
func (p *Pass) ReportFor(w *model.Workload, objectID, prefix, suffix string) {
	p.findings = append(p.findings, finding.Finding{
		Check:   p.check.ID,
		Object:  p.InputID(objectID),
		Others:  []string{w.ID},
		Wording: func(workloads string) string { return prefix + workloads + suffix },
	})
}

// Tested returns the workloads under test that have a Pod that can open connections. It omits workloads outside the
// tested namespace, and Pods that are only assumed to exist.
func (p *Pass) Tested() (out []*model.Workload) {
	for _, w := range p.Dialling {
		if w.Rank() == 0 && w.Clients[0].Pod != nil {
			out = append(out, w)
		}
	}
	return out
}

// reportMistakes adds a finding for each mistake of the given kind that package netpol finds in the network policies.
// It does not report a selector that matches no Pod if the selector appears to be for Pods that a Kubernetes operator
// will create.
func (p *Pass) reportMistakes(kind netpol.MistakeKind) {
	if p.Policies == nil {
		return
	}
	if p.policyMistakes == nil {
		var served []netpol.ServicePort
		for _, name := range lists.SortedKeys(p.ServiceAt) {
			for _, sp := range p.ServiceAt[name].Ports {
				for _, b := range sp.Backends() {
					if pod := b.Of.Pods[0]; pod.View != nil && p.TestsNamespace(sp.Namespace) {
						served = append(served,
							netpol.ServicePort{Service: sp.ID, Port: sp.Port, Pod: pod.Pod, Target: b.Port.First})
					}
				}
			}
		}
		p.policyMistakes = new(p.Policies.Mistakes(p.Namespace, served))
	}
	for _, m := range *p.policyMistakes {
		isOperated := kind == netpol.MatchesNothing && p.Plan != nil && p.Plan.OperatorSelectors[m.Policy+" "+m.Field]
		if m.Kind == kind && !isOperated {
			p.Report(m.Policy, m.Field, m.Value, "%s: %s: %s", m.Policy, m.Field, m.Text)
			if kind == netpol.MatchesNothing && p.selectsAbsentNamespace(m) {
				p.findings[len(p.findings)-1].Level = finding.Note
			}
		}
	}
}

// configuredTarget formats the host or Service that a container is configured to use, as in "db.shop:5432". It omits a
// Service's namespace if the client is in the same namespace. It omits the port if the configuration has none.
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
