package cli

import (
	"encoding/json"
	"errors"
	"fmt"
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
		!slices.Contains([]string{"", "text", "json"}, o.format) {
		return wrongf("--rollout: found it beside --scenario, --against, --expect, --report or --format, " +
			"allowed: --json, --namespace and --seed")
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
	report, err := rollout.Run(live.World(), p, o.namespace)
	if err != nil {
		return &status{exitWrong, err}
	}
	// Main reports what could not be written.
	if o.json || o.format == "json" {
		encoder := json.NewEncoder(t.out)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(report)
	} else {
		fmt.Fprint(t.out, report)
	}
	if !report.OK {
		return &status{code: exitFailed}
	}
	return nil
}
