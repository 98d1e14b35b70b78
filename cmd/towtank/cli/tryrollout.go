package cli

import (
	"errors"
	"slices"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/rollout"
	"towtank/scenarios/runner/balancer"
)

// tryRollout implements try --rollout, which reports the Services that lose connections when workloads restart or nodes
// are drained.
func (t *terminal) tryRollout(args []string, o *tryOptions) error {
	if o.scenario || o.expect != "" || o.report != "" ||
		!slices.Contains(findingFormats, o.format) {
		return invalidf("--rollout: found it beside --scenario, --expect, --report or a --format for " +
			"tables, allowed: --format text, json, markdown or sarif")
	}
	report, name, err := t.runRollout(args, o)
	if err != nil {
		return err
	}
	if len(o.against) > 0 {
		t.input.mode.Earlier = true
		if earlier, _, err := t.runRollout(o.against, o); err == nil {
			report.Compare(earlier, o.checks)
			// if the earlier version has no Service, every finding is new
		} else if !errors.Is(err, rollout.ErrNoService) {
			return err
		}
	}
	return t.printFindings(report, report.OK, report.Notes(), representativeFile(args, name), o)
}

// runRollout simulates the cluster that the arguments describe, and tests which Services lose connections during
// rollouts and node drains. It returns the report, and the name of the generated scenario that builds the cluster.
func (t *terminal) runRollout(args []string, o *tryOptions) (*rollout.Report, string, error) {
	if i := slices.IndexFunc(args, bundle.Is); i >= 0 {
		return nil, "", invalidf("%s: found a bundle, allowed with --rollout: manifests or a cluster", args[i])
	}
	options := rollout.Options{Namespace: o.namespace, Checks: o.checks}
	if o.balancer != "" {
		spec, err := balancer.ParseSpec(o.balancer)
		if err != nil {
			return nil, "", invalidf("--balancer: %w", err)
		}
		options.Balancer = &spec
	}
	p, err := t.plan(args, o.namespace, plan.ForRollout)
	if err != nil {
		return nil, "", err
	}
	live, err := reach.Build(p, o.seed)
	if err != nil {
		return nil, "", buildFailure(err)
	}
	report, err := rollout.Run(live.World(), p, options)
	if err != nil {
		return nil, "", &exitError{exitInvalid, err}
	}
	return report, p.File.Name, nil
}
