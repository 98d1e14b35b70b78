package reach

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// Build starts the simulated cluster that the plan p describes. If the error matches runner.ErrCall, it is a mistake
// in the user's manifests, and its text includes the location. Any other error is a failure of the simulator.
func Build(p *plan.Plan, seed uint64) (*runner.Live, error) { return BuildLogged(p, seed, nil) }

// BuildLogged is like Build, but also writes the simulator's event log to the given writer, which may be nil.
func BuildLogged(p *plan.Plan, seed uint64, log io.Writer) (*runner.Live, error) {
	if f := p.WithoutEnforcement(); f != nil {
		p.SwitchesIgnorePolicies = true
		live, err := build(p, f, seed, log)
		if err != nil || !paths.New(live, paths.Options{Plan: p}).NeedsSwitches() {
			return live, err
		}
		p.SwitchesIgnorePolicies = false
	}
	return build(p, p.File, seed, log)
}

func build(p *plan.Plan, f *lang.File, seed uint64, log io.Writer) (*runner.Live, error) {
	var live *runner.Live
	var failed failureCollector
	// The invariants are off, because no faults or changes are applied to this cluster.
	_, err := runner.Run(f, runner.Options{
		Seed: seed, LogTo: log, NoEnd: true, NoInvariants: true, Live: func(l *runner.Live) { live = l },
		Hook: func(w *sim.World) { w.OwnPodsOnly = true },
	}, &failed)
	switch {
	case errors.Is(err, runner.ErrCall):
		return nil, manifestError{p.Locate(err)}
	case err == nil && len(failed) > 0:
		err = fmt.Errorf("%s: the simulated cluster did not come up: %s", p.File.Name, strings.Join(failed, "\n"))
	}
	return live, err
}

// manifestError is an error in the user's manifests. It matches runner.ErrCall in errors.Is.
type manifestError struct{ error }

func (m manifestError) Unwrap() error { return m.error }

func (manifestError) Is(target error) bool { return target == runner.ErrCall }

// failureCollector collects the details of the steps that fail in a scenario run.
type failureCollector []string

func (*failureCollector) Stopped(runner.Step) {}

func (f *failureCollector) Step(s runner.Step) {
	if s.Outcome == runner.Fail {
		*f = append(*f, s.Detail)
	}
}

func (*failureCollector) Invariant(runner.Invariant) {}

func (*failureCollector) End(runner.End) {}

// SimulateRealDifferences changes the scenario p.File so that the simulated Open vSwitch instances have the same faults
// as those of a real cluster. p.Real.Differences lists how the real switches differ from what Towtank's node agents
// should have written. For each difference, the function appends a command to the scenario, and sets
// Difference.Simulated. No simulated time passes after these commands, so the agents do not repair the faults.
//
// It skips a difference that no command can reproduce, or whose command the simulator rejects. It reproduces at most
// maxSimulatedDifferences differences.
func SimulateRealDifferences(p *plan.Plan) error {
	if !slices.ContainsFunc(p.Real.Differences, func(d plan.Difference) bool { return d.Command() != "" }) {
		return nil
	}
	live, err := Build(p, 1)
	if err != nil {
		return err
	}
	add := func(l lang.Line) {
		l.Number = len(p.File.Lines) + 1
		p.File.Lines = append(p.File.Lines, l)
	}
	add(lang.Line{Comment: "# Where the real switches differ from what their agents should have written."})
	simulated := 0
	for i := range p.Real.Differences {
		d := &p.Real.Differences[i]
		n := live.World().Node(d.Node)
		if simulated == maxSimulatedDifferences || n == nil || d.Command() == "" {
			continue
		}
		// The simulated switch may reject the command, for example a flow that uses another program's meter.
		if _, err := live.World().Exec(n, d.Command()); err == nil {
			add(lang.Line{Step: lang.Host{Node: paths.Ref(n), Text: d.Command()}})
			d.Simulated = true
			simulated++
		}
	}
	return nil
}

// maxSimulatedDifferences limits how many faults of a real cluster's switches, such as unexpected flows,
// SimulateRealDifferences reproduces in the simulation.
const maxSimulatedDifferences = 200
