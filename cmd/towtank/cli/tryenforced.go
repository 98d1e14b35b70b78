package cli

import (
	"fmt"

	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
)

// warnOfMode says how a comparison treats policies that are not enforced. The plan's own warning is not enough, because
// a comparison hides the warnings that both versions have.
func warnOfMode(now *plan.Plan) {
	switch {
	case now.IgnoredByConfigMap:
		now.Warnings = append(now.Warnings, "policies are not enforced, so the versions are compared twice: as they "+
			"are, and with enforced policies. Only the losses of the second comparison are listed. To see all its "+
			"changes, add --enforce")
	case now.PoliciesIgnored:
		now.Warnings = append(now.Warnings, "policies are not enforced, so they cannot make this comparison fail. "+
			"To compare what they would block, add --enforce")
	}
}

// tryEnforced repeats a test with enforced policies, for an input whose ConfigMap does not enforce them. It adds the
// losses and the unmet allow lines to r. before is used only with --against.
func (t *terminal) tryEnforced(r findings, before, now built, o *tryOptions, options reach.Options) error {
	if o.format == "expect" {
		fmt.Fprintln(t.err, "warning: policies are not enforced, so this file may allow connections that they would "+
			"block, and --expect fails\nfor those. Add --enforce both to write the file and to check it.")
	}
	if r.changes == nil && !options.Expect.HasAllow() {
		return nil
	}
	t.input.preview = true
	now, err := o.buildPlan(now.planner)
	if err != nil {
		return err
	}
	options.Plan = now.plan
	if r.changes == nil {
		table, err := reach.Find(now.live, options)
		if err != nil {
			return &status{exitWrong, err}
		}
		r.table.AddEnforced(table)
		return nil
	}
	// The first comparison has added neighbours to the earlier cluster, so even a scenario is built again.
	if before.planner == nil {
		before, err = t.build(o.against, o)
	} else {
		before, err = o.buildPlan(before.planner)
	}
	if err != nil {
		return err
	}
	_, changes, err := reach.Compare(before.live, now.live, before.plan, options)
	if err != nil {
		return &status{exitWrong, err}
	}
	r.changes.AddEnforced(changes)
	return nil
}
