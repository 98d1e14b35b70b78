package cli

import (
	"fmt"

	"towtank/internal/app/try/finding"
	"towtank/internal/app/try/plan"
	"towtank/internal/app/try/reach"
)

// noteMode adds a note for towtank try --against if the newer version of the input does not enforce network policies.
// The note explains how the comparison treats those policies. It is added to the findings of the given plan, which
// describes the newer version.
//
// The plan has its own warning about enforcement, but a comparison hides the warnings that both versions have.
func noteMode(newerPlan *plan.Plan) {
	switch {
	case newerPlan.NeedsBothModes():
		addModeNote(newerPlan, "policies are not enforced, so the versions are compared twice: as they are, and with "+
			"enforced policies. Only the losses of the second comparison are listed. To see all its "+
			"changes, add --enforce")
	case newerPlan.Enforcement.State == plan.NotEnforced:
		addModeNote(newerPlan, "policies are not enforced, so they cannot make this comparison fail. To compare what they "+
			"would block, add --enforce")
	}
}

func addModeNote(p *plan.Plan, text string) {
	p.Findings = append(p.Findings, finding.Finding{Check: finding.EnforcementAssumed, Key: text, Text: text})
}

// buildAgainst simulates the earlier version of the input, which --against names. It tolerates invalid Towtank settings
// in that version.
func (t *terminal) buildAgainst(o *tryOptions) (builtCluster, error) {
	t.input.mode.Earlier = true
	defer func() { t.input.mode.Earlier = false }()
	return t.build(o.against, o)
}

// buildEarlier simulates the earlier version of the input, which --against names. The given plan describes the newer
// version, and is nil if that version is a scenario.
//
// It may be uncertain whether the earlier version enforces network policies. That version is then simulated without
// enforcement. Otherwise the simulation could block a connection that real nodes delivered, and the comparison would
// miss the connection's loss.
//
// There is one exception: if enforcement is uncertain in both versions for the same reason, both are simulated with
// enforcement.
func (t *terminal) buildEarlier(newerPlan *plan.Plan, o *tryOptions) (builtCluster, error) {
	before, err := t.buildAgainst(o)
	if err != nil || before.plan == nil || before.plan.Enforcement.State != plan.AssumedEnforced {
		return before, err
	}
	why := before.plan.Enforcement.Reason
	if newerPlan != nil && newerPlan.Enforcement.Reason == why {
		addModeNote(newerPlan, "in both versions, "+why+". They are compared with enforced policies")
		return before, nil
	}
	warning := "in the earlier version, " + why + ". A loss must not be missed, so that version is simulated " +
		"without enforcement"
	if newerPlan == nil {
		fmt.Fprintln(t.err, "warning:", warning)
	} else {
		addModeNote(newerPlan, warning+". If it did enforce policies, add --enforce")
	}
	t.input.mode.Simulate = plan.EnforceIfAllDo
	defer func() { t.input.mode.Simulate = plan.EnforceIfAnyDoes }()
	return o.buildPlan(before.planner)
}

// buildEnforced simulates the earlier and the newer cluster again, this time with network policies enforced. It is for
// an input that must be tested both with and without enforcement. Without --against, the earlier cluster is the zero
// value, both as an argument and as a result.
func (t *terminal) buildEnforced(older, newer builtCluster, o *tryOptions) (oldSim, newSim reach.Cluster, err error) {
	t.input.mode.Simulate = plan.EnforceAlways
	if newer, err = o.buildPlan(newer.planner); err != nil {
		return oldSim, newSim, err
	}
	// The first comparison has added neighbours to the earlier cluster, so even a scenario is built again.
	if older.planner != nil {
		older, err = o.buildPlan(older.planner)
	} else if older.live != nil {
		older, err = t.buildAgainst(o)
	}
	return reach.Cluster{Live: older.live, Plan: older.plan}, reach.Cluster{Live: newer.live, Plan: newer.plan}, err
}
