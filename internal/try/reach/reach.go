// Package reach finds out who reaches whom in a simulated cluster, and why not. It only puts the stages together:
//
//	plan ─▶ model ─▶ paths (packets) and judge (sets) ─▶ facts ─▶ gate, checks ─▶ format
package reach

import (
	"slices"

	"towtank/internal/try/checks"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/format"
	"towtank/internal/try/gate"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/scenarios"
)

// Options says what a result is of.
type Options struct {
	// Plan is what the cluster was built by. It is nil for the cluster of a scenario.
	Plan *plan.Plan
	// Namespace, if set, is the only one whose Pods and Services are tried.
	Namespace string
	// Expect, if set, says which connections must work and which must not.
	Expect *expect.Expectations
	Checks checks.Options
	// Enforced is set if the cluster does not enforce its policies, and a gate must check them too. It builds the
	// clusters again with enforced policies. before is used only in a comparison.
	Enforced func() (before, after Cluster, err error)
}

// Cluster is a simulation, with its plan if it has one.
type Cluster struct {
	Live *scenarios.Live
	Plan *plan.Plan
}

// Find tries who reaches whom in a simulation. It adds the rules of host ports to its nodes, and some neighbours.
func Find(live *scenarios.Live, o Options) (*format.Table, error) {
	table, _, err := Compare(nil, live, nil, o)
	return table, err
}

// Compare tries two simulations with the same neighbours, at the same addresses and ports, and says who loses or gains
// a connection. The table is that of the newer one, and its map shows the changes.
func Compare(before, after *scenarios.Live, earlier *plan.Plan, o Options) (*format.Table, *format.Changes, error) {
	r, err := survey(Cluster{before, earlier}, Cluster{after, o.Plan}, o)
	if err != nil {
		return nil, nil, err
	}
	unmet, warnings := gate.Check(o.Expect, r.after, r.before, gate.Recorded{})
	if o.Enforced != nil && (r.before != nil || o.Expect.HasAllow()) {
		enforced, err := surveyEnforced(o)
		if err != nil {
			return nil, nil, err
		}
		more, _ := gate.Check(o.Expect, enforced.after, enforced.before, gate.Recorded{})
		unmet, r.changes = gate.WithEnforced(unmet, more), gate.WithEnforcedLosses(r.changes, enforced.changes)
	}
	r.findings = append(gate.ViolationFindings(o.Expect, unmet), warnings...)
	if r.before != nil {
		_, r.findingsBefore = gate.Check(o.Expect, r.before, nil, gate.Recorded{})
	}
	table, changes := r.format(o)
	return table, changes, nil
}

// Show is Find without expectations. The web page uses it and Diff, so that it need not download the gate.
func Show(live *scenarios.Live, p *plan.Plan) (*format.Table, error) {
	r, err := survey(Cluster{}, Cluster{live, p}, Options{})
	if err != nil {
		return nil, err
	}
	table, _ := r.format(Options{})
	return table, nil
}

// Diff builds the clusters of two plans, and compares them.
func Diff(before, after *plan.Plan, seed uint64, namespace string) (*format.Table, *format.Changes, error) {
	was, err := Build(before, seed)
	if err != nil {
		return nil, nil, err
	}
	is, err := Build(after, seed)
	if err != nil {
		return nil, nil, err
	}
	r, err := survey(Cluster{was, before}, Cluster{is, after}, Options{Namespace: namespace})
	if err != nil {
		return nil, nil, err
	}
	table, changes := r.format(Options{})
	return table, changes, nil
}

// format runs the checks, and lays out the result. There are no changes unless two clusters are compared.
func (r *surveyResult) format(o Options) (*format.Table, *format.Changes) {
	now := checks.Input{Plan: r.after.Plan, Facts: r.after, Found: append(gate.ChangeFindings(r.changes), r.findings...)}
	var earlier checks.Input
	if r.before != nil {
		earlier = checks.Input{Plan: r.before.Plan, Facts: r.before, Found: r.findingsBefore}
	}
	found := checks.Run(now, earlier, o.Checks)
	without := func(ids ...string) []finding.Finding {
		return slices.DeleteFunc(slices.Clone(found), func(f finding.Finding) bool {
			return slices.Contains(ids, f.Check)
		})
	}
	tableFindings := without(finding.ConnectionLost, finding.ConnectionBroken, finding.ConnectionRerouted,
		finding.ConnectionChanged)
	table := format.NewTable(r.after, tableFindings, o.Checks.Passes(tableFindings), o.Expect != nil)
	if r.before == nil {
		return table, nil
	}
	changeFindings := without(finding.ConnectionFails) // a failure counts only if it is a change
	return table, format.NewChanges(table, r.before, r.changes, changeFindings, o.Checks.Passes(changeFindings))
}

// surveyResult is what the stages before the checks have found. before is nil unless two clusters are compared.
type surveyResult struct {
	before, after *facts.Facts
	changes       []gate.Change
	// findings and findingsBefore are what the expectations say of the two clusters.
	findings, findingsBefore []finding.Finding
}

func survey(before, after Cluster, o Options) (*surveyResult, error) {
	var diallers []*paths.Dialler
	for _, c := range []Cluster{after, before} {
		if c.Live != nil {
			diallers = append(diallers,
				paths.New(c.Live, paths.Options{Plan: c.Plan, Namespace: o.Namespace, Expect: o.Expect}))
		}
	}
	if err := paths.Survey(diallers...); err != nil {
		return nil, err
	}
	r := &surveyResult{after: diallers[0].Facts}
	if before.Live != nil {
		r.before = diallers[1].Facts
		r.changes = gate.Compare(r.before, r.after, o.Expect)
	}
	return r, nil
}

func surveyEnforced(o Options) (*surveyResult, error) {
	before, after, err := o.Enforced()
	if err != nil {
		return nil, err
	}
	return survey(before, after, o)
}
