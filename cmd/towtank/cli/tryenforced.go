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
	case now.NeedsBothModes():
		now.Warnings = append(now.Warnings, "policies are not enforced, so the versions are compared twice: as they "+
			"are, and with enforced policies. Only the losses of the second comparison are listed. To see all its "+
			"changes, add --enforce")
	case now.PoliciesIgnored:
		now.Warnings = append(now.Warnings, "policies are not enforced, so they cannot make this comparison fail. "+
			"To compare what they would block, add --enforce")
	}
}

// buildAgainst builds the inputs of --against, and tolerates wrong settings in them.
func (t *terminal) buildAgainst(o *tryOptions) (built, error) {
	t.input.earlier = true
	defer func() { t.input.earlier = false }()
	return t.build(o.against, o)
}

// buildEarlier builds the version of --against. Its simulation must not block a connection that some real nodes may
// have delivered, or the loss of that connection is missed. If the newer version may not enforce policies for the same
// reason, the mode has not changed, and both versions enforce them. now is nil for a scenario.
func (t *terminal) buildEarlier(now *plan.Plan, o *tryOptions) (built, error) {
	before, err := t.buildAgainst(o)
	if err != nil || before.plan == nil || before.plan.Unenforced == "" || before.plan.PoliciesIgnored {
		return before, err
	}
	why := before.plan.Unenforced
	if now != nil && now.Unenforced == why {
		now.Warnings = append(now.Warnings, "in both versions, "+why+". They are compared with enforced policies")
		return before, nil
	}
	warning := "in the earlier version, " + why + ". A loss must not be missed, so that version is simulated " +
		"without enforcement"
	if now == nil {
		fmt.Fprintln(t.err, "warning:", warning)
	} else {
		now.Warnings = append(now.Warnings, warning+". If it did enforce policies, add --enforce")
	}
	t.input.lenient = true
	defer func() { t.input.lenient = false }()
	return o.buildPlan(before.planner)
}

// tryEnforced repeats a test with enforced policies, for an input that needs both modes. It adds the losses
// and the unmet allow lines to r. before is used only with --against.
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
		before, err = t.buildAgainst(o)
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
