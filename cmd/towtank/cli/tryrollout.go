package cli

import (
	"errors"
	"slices"

	"towtank/internal/try/bundle"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/try/rollout"
	"towtank/scenarios"
)

// towtank try --rollout chart/
func (t *terminal) tryRollout(args []string, o *tryOptions) error {
	if o.scenario || len(o.against) > 0 || o.expect != "" || o.report != "" ||
		!slices.Contains(findingFormats, o.format) {
		return wrongf("--rollout: found it beside --scenario, --against, --expect, --report or a --format for " +
			"tables, allowed: --format text, json, markdown or sarif")
	}
	if i := slices.IndexFunc(args, bundle.Is); i >= 0 {
		return wrongf("%s: found a bundle, allowed with --rollout: manifests or a cluster", args[i])
	}
	p, err := t.plan(args, o.namespace, plan.ForRollout)
	if err != nil {
		return err
	}
	live, err := reach.Build(p, o.seed)
	if errors.Is(err, scenarios.ErrCall) {
		return wrongCall(err)
	} else if err != nil {
		return &status{exitFailed, err}
	}
	report, err := rollout.Run(live.World(), p, o.namespace, o.checks)
	if err != nil {
		return &status{exitWrong, err}
	}
	return t.printFindings(report, report.OK, report.Notes(), standIn(args, p.File.Name), o)
}
