package cli

import (
	"fmt"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
)

// noteMode adds a note to the findings of plan p if network policies are not enforced in the plan's cluster. Plan p
// describes the newer of the two inputs that towtank try --against compares. The note explains how the comparison
// treats the policies.
//
// The plan has its own warning about enforcement, but a comparison hides the warnings that both inputs have.
func noteMode(p *plan.Plan) {
	switch {
	case p.NeedsBothModes():
		addModeNote(p, "policies are not enforced, so the versions are compared twice: as they are, and with "+
			"enforced policies. Only the losses of the second comparison are listed. To see all its "+
			"changes, add --enforce")
	case p.Enforcement.State == plan.NotEnforced:
		addModeNote(p, "policies are not enforced, so they cannot make this comparison fail. To compare what they "+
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

// resolveEarlierMode returns the earlier cluster of a comparison, which it builds again if necessary. newerPlan
// describes the newer version, and is nil if that version is a scenario.
//
// The input may leave it uncertain whether the earlier version enforces network policies. There are then two cases:
//   - If the newer version is uncertain for the same reason, both versions are simulated with enforcement.
//   - If not, the earlier version is simulated without enforcement. With enforcement, the simulation could block a
//     connection that real nodes delivered, and the comparison would miss the loss of that connection.
func (t *terminal) resolveEarlierMode(before builtCluster, newerPlan *plan.Plan, o *tryOptions) (builtCluster, error) {
	if before.plan == nil || before.plan.Enforcement.State != plan.AssumedEnforced {
		return before, nil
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

// buildEnforced simulates the older and the newer cluster of towtank try again, this time with network policies
// enforced. It returns the two simulations as oldSim and newSim. This second round is needed if the simulated agents
// ignored policies, but real agents may still enforce them.
//
// Without --against there is no older cluster. The caller then passes the zero value, and oldSim is the zero value too.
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
