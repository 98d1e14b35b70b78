// Package reach determines which clients can reach which targets in a simulated cluster, and why the others cannot. It
// only connects the stages of towtank try. Start with Build and Compare.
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
	"towtank/scenarios/runner"
)

// Options configures Find and Compare.
type Options struct {
	// Plan is the plan that the cluster was built from. It is nil if the cluster comes from a scenario.
	Plan *plan.Plan
	// Namespace, if set, limits the test to the Pods and Services of that namespace.
	Namespace string
	// Expect, if set, lists the connections that must work and those that must be blocked.
	Expect *expect.Expectations
	Checks checks.Options
	// Enforced, if set, rebuilds the clusters with their policies enforced. Set it if the cluster does not enforce its
	// policies, so that expectations and lost connections are also checked with enforcement. The result before is used
	// only in a comparison.
	Enforced func() (before, after Cluster, err error)
}

// Cluster is a running simulation of a cluster. Plan describes the manifests from which it was built, and is nil if it
// was built from a scenario.
type Cluster struct {
	Live *runner.Live
	Plan *plan.Plan
}

// Find tests which clients reach which targets in the given simulation, and returns the table of results. It modifies
// the simulation: it adds host port rules to the nodes, and Pods that stand in for clients and servers that the
// manifests do not contain.
func Find(live *runner.Live, o Options) (*format.Table, error) {
	table, _, err := Compare(nil, live, nil, o)
	return table, err
}

// Compare tests the connections of a cluster before and after a change to its manifests. The simulation "before" was
// built from oldPlan, and the simulation "after" from o.Plan. Both are tested with the same addresses and ports, and
// get the same extra Pods in place of Pods that the manifests lack.
//
// Compare returns the result table of "after", and the changed connections. The graph in Table.Map also shows the
// changes. If "before" is nil, Compare tests only "after", and the changes are nil.
func Compare(before, after *runner.Live, oldPlan *plan.Plan, o Options) (*format.Table, *format.Changes, error) {
	r, err := survey(Cluster{before, oldPlan}, Cluster{after, o.Plan}, o)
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

// Show is like Find, but does not check expectations. The web page uses Show and Diff, so that its WebAssembly binary
// does not include the code for expectations.
func Show(live *runner.Live, p *plan.Plan) (*format.Table, error) {
	r, err := survey(Cluster{}, Cluster{live, p}, Options{})
	if err != nil {
		return nil, err
	}
	table, _ := r.format(Options{})
	return table, nil
}

// Diff builds a simulated cluster from each of the two plans, and compares them as Compare does, but without
// expectations. If a namespace is given, only that namespace is tested.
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

// format runs the checks of package checks, and returns the result table and the changed connections. The changes are
// nil unless two clusters are compared.
func (r *surveyResult) format(o Options) (*format.Table, *format.Changes) {
	stageFindings := append(gate.ChangeFindings(r.changes), r.findings...)
	now := checks.Input{Plan: r.after.Plan, Facts: r.after, Found: stageFindings}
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

// surveyResult holds the connection results of a cluster, as the input for the checks and for the output. The field
// "after" has the results of the current manifests. The fields "before" and "changes" are set only if these are
// compared with an older version.
type surveyResult struct {
	before, after *facts.Facts
	changes       []gate.Change
	// findings and findingsBefore come from checking the expectations against after and before.
	findings, findingsBefore []finding.Finding
}

// survey tests the connections of the cluster "after". If before.Live is not nil, survey also tests the older cluster
// "before", and lists the changes between the two.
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
