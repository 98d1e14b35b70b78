package cli

import (
	"errors"
	"slices"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/rollout"
)

// towtank try --rollout chart/
func (t *terminal) tryRollout(args []string, o *tryOptions) error {
	if o.scenario || o.expect != "" || o.report != "" ||
		!slices.Contains(findingFormats, o.format) {
		return wrongf("--rollout: found it beside --scenario, --expect, --report or a --format for " +
			"tables, allowed: --format text, json, markdown or sarif")
	}
	report, name, err := t.rollOut(args, o)
	if err != nil {
		return err
	}
	if len(o.against) > 0 {
		t.input.mode.Earlier = true
		if earlier, _, err := t.rollOut(o.against, o); err == nil {
			report.Compare(earlier, o.checks)
		} else if !errors.Is(err, rollout.ErrNoService) { // then every finding is new
			return err
		}
	}
	return t.printFindings(report, report.OK, report.Notes(), standIn(args, name), o)
}

// rollOut tests one version, and returns the name of its first file too.
func (t *terminal) rollOut(args []string, o *tryOptions) (*rollout.Report, string, error) {
	if i := slices.IndexFunc(args, bundle.Is); i >= 0 {
		return nil, "", wrongf("%s: found a bundle, allowed with --rollout: manifests or a cluster", args[i])
	}
	p, err := t.plan(args, o.namespace, plan.ForRollout)
	if err != nil {
		return nil, "", err
	}
	live, err := reach.Build(p, o.seed)
	if err != nil {
		return nil, "", buildFailure(err)
	}
	report, err := rollout.Run(live.World(), p, o.namespace, o.checks)
	if err != nil {
		return nil, "", &status{exitWrong, err}
	}
	return report, p.File.Name, nil
}
