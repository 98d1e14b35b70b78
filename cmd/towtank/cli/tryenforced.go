package cli

import (
	"fmt"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
)

// noteMode says how a comparison treats policies that are not enforced. The plan's own warning is not enough, because
// a comparison hides the warnings that both versions have.
func noteMode(now *plan.Plan) {
	switch {
	case now.NeedsBothModes():
		addModeNote(now, "policies are not enforced, so the versions are compared twice: as they are, and with "+
			"enforced policies. Only the losses of the second comparison are listed. To see all its "+
			"changes, add --enforce")
	case now.Enforcement.State == plan.NotEnforced:
		addModeNote(now, "policies are not enforced, so they cannot make this comparison fail. To compare what they "+
			"would block, add --enforce")
	}
}

func addModeNote(p *plan.Plan, text string) {
	p.Findings = append(p.Findings, finding.Finding{Check: finding.EnforcementAssumed, Key: text, Text: text})
}

// buildAgainst builds the inputs of --against, and tolerates wrong settings in them.
func (t *terminal) buildAgainst(o *tryOptions) (builtCluster, error) {
	t.input.mode.Earlier = true
	defer func() { t.input.mode.Earlier = false }()
	return t.build(o.against, o)
}

// buildEarlier builds the version of --against. Its simulation must not block a connection that some real nodes may
// have delivered, or the loss of that connection is missed. If the newer version may not enforce policies for the same
// reason, the mode has not changed, and both versions enforce them. now is nil for a scenario.
func (t *terminal) buildEarlier(now *plan.Plan, o *tryOptions) (builtCluster, error) {
	before, err := t.buildAgainst(o)
	if err != nil || before.plan == nil || before.plan.Enforcement.State != plan.AssumedEnforced {
		return before, err
	}
	why := before.plan.Enforcement.Reason
	if now != nil && now.Enforcement.Reason == why {
		addModeNote(now, "in both versions, "+why+". They are compared with enforced policies")
		return before, nil
	}
	warning := "in the earlier version, " + why + ". A loss must not be missed, so that version is simulated " +
		"without enforcement"
	if now == nil {
		fmt.Fprintln(t.err, "warning:", warning)
	} else {
		addModeNote(now, warning+". If it did enforce policies, add --enforce")
	}
	t.input.mode.Simulate = plan.EnforceIfAllDo
	defer func() { t.input.mode.Simulate = plan.EnforceIfAnyDoes }()
	return o.buildPlan(before.planner)
}

// buildEnforced builds both versions again with enforced policies, for an input that needs both modes. before is the
// zero value without --against.
func (t *terminal) buildEnforced(before, now builtCluster, o *tryOptions) (was, is reach.Cluster, err error) {
	t.input.mode.Simulate = plan.EnforceAlways
	if now, err = o.buildPlan(now.planner); err != nil {
		return was, is, err
	}
	// The first comparison has added neighbours to the earlier cluster, so even a scenario is built again.
	if before.planner != nil {
		before, err = o.buildPlan(before.planner)
	} else if before.live != nil {
		before, err = t.buildAgainst(o)
	}
	return reach.Cluster{Live: before.live, Plan: before.plan}, reach.Cluster{Live: now.live, Plan: now.plan}, err
}
