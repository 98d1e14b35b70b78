package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/internal/try/plan"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/scenarios/runner/table"
	"towtank/sim/kube"
)

// inspectOptions holds the flags of get, dump and trace, which run a file and then inspect the resulting cluster.
type inspectOptions struct {
	seed uint64
	line int
	json bool
	// namespace is set only by trace.
	namespace string
}

func (o *inspectOptions) flags(c *cobra.Command) {
	c.Flags().Uint64Var(&o.seed, "seed", 1, "random seed; the same seed repeats the same run")
	c.Flags().IntVar(&o.line, "line", 0, "run the file only up to and including this `line`")
	c.Flags().BoolVar(&o.json, "json", false, "print a JSON object in the format of towtank run --json")
}

// checkLine returns an error if the user has set --line to a value below 1. The default value 0, which selects the
// whole file, cannot be given explicitly.
func (o *inspectOptions) checkLine(c *cobra.Command) error {
	if c.Flags().Changed("line") && o.line < 1 {
		return invalidf("--line: found %d, allowed: 1 and more", o.line)
	}
	return nil
}

// inspect simulates the scenario or manifests at path, and then runs one more scenario command, such as "get pods".
// With --line, the scenario stops after that line. With --json, inspect prints the command's result as JSON. Otherwise
// it passes the result to the show callback.
//
// Failed steps of the scenario are listed on standard error, and do not prevent the inspection. If the API rejected one
// of the scenario's changes, the command still runs, but the exit status is exitInvalid.
func (t *terminal) inspect(o *inspectOptions, path, command string, show func(runner.Step) error) error {
	p, err := t.planIfManifests(path)
	if err != nil {
		return err
	}
	f, err := t.scenarioFor(o, path, p)
	if err != nil {
		return err
	}
	return t.inspectFile(o, path, p, f, command, func(s runner.Step, _ *runner.Live) error {
		if o.json {
			(&report.JSON{W: t.out}).Step(s)
		} else if err := show(s); err != nil {
			return err
		}
		if p != nil && s.Detail == table.Empty && len(p.Omitted) > 0 {
			fmt.Fprintln(t.err, escape.Text("Left out of the cluster: "+strings.Join(p.Omitted, "; ")))
		}
		return nil
	})
}

// scenarioFor returns the scenario to run for an input. If the input was manifests, p is their cluster plan, and the
// result is the plan's generated scenario; --line is then an error. If p is nil, scenarioFor parses the scenario file
// at path.
func (t *terminal) scenarioFor(o *inspectOptions, path string, p *plan.Plan) (*lang.File, error) {
	switch {
	case p == nil:
		return t.parse(path)
	case o.line > 0:
		return nil, invalidf("--line: found manifests, allowed: a scenario; towtank try --scenario %s makes one",
			escape.Word(path))
	}
	return p.File, nil
}

// inspectFile runs scenario f in the simulator, followed by one more scenario command. It passes that command's result
// to the show callback. With --line, the scenario stops after that line.
//
// If the scenario was generated from manifests, p is their cluster plan. Otherwise p is nil.
func (t *terminal) inspectFile(o *inspectOptions, path string, p *plan.Plan, f *lang.File, command string,
	show func(runner.Step, *runner.Live) error) error {
	f, err := withFinalCommand(f, o.line, command)
	if err != nil {
		return err
	}
	if s, ok := f.Lines[len(f.Lines)-1].Step.(lang.Trace); ok && p != nil && p.IsAPIServer(s.To.Address) {
		return invalidf("%s: the Service of the API server is not simulated; towtank check tries it", command)
	}
	list, err := f.Expand()
	if err != nil {
		return &exitError{exitInvalid, err}
	}
	last := &lastStepObserver{index: -1}
	var live *runner.Live
	_, err = runner.Run(f, runner.Options{Seed: o.seed, NoEnd: true, NoInvariants: p != nil,
		Live: func(l *runner.Live) { live = l }}, last)
	var invalid *kube.InvalidError
	if p != nil && errors.As(err, &invalid) {
		return &exitError{exitInvalid, p.Locate(err)}
	}
	fmt.Fprint(t.err, replayNote(f, path))
	last.printFailures(t.err, path, o.seed)
	answered := last.index == len(list)-1
	switch {
	case errors.Is(err, runner.ErrCall) && !answered && p != nil:
		return stripFinalPosition(err, f)
	case errors.Is(err, runner.ErrCall) && !answered:
		return addLineHint(stripFinalPosition(err, f), err, f)
	case err != nil && !errors.Is(err, runner.ErrCall):
		return &exitError{exitFailed, err}
	case last.index < 0:
		return &exitError{exitUnavailable, fmt.Errorf("%s is not for the backend sim: nothing ran", f.Name)}
	}
	if showErr := show(last.step, live); showErr != nil {
		return showErr
	}
	if err != nil {
		return &exitError{code: exitInvalid}
	}
	return nil
}

// addLineHint returns displayErr, the error to show to the user, after a run of scenario f has failed with runErr. If
// runErr names an invalid line, addLineHint appends a hint to stop before that line with --line.
//
// There is no hint for the first line of f. There is also none for the last line, which is the command that towtank
// appended to the user's scenario.
func addLineHint(displayErr, runErr error, f *lang.File) error {
	var lineErr *runner.LineError
	if !errors.As(runErr, &lineErr) {
		return displayErr
	}
	first, last := f.Lines[0].Number, f.Lines[len(f.Lines)-1].Number
	if lineErr.Line <= first || lineErr.Line == last {
		return displayErr
	}
	return invalidf("%w\nwith --line %d you see what is there before it", displayErr, lineErr.Line-1)
}

// stripFinalPosition returns err with the exit status exitInvalid. It removes the file name and line number from
// messages about the last line of scenario f. That line is not in the user's file: withFinalCommand appended it.
func stripFinalPosition(err error, f *lang.File) error {
	last := f.Lines[len(f.Lines)-1]
	place := fmt.Sprintf("%s:%d: ", f.Name, last.Number)
	command := last.Step.String()
	var out []string
	for line := range strings.SplitSeq(invalidScenario(err).Error(), "\n") {
		text, ours := strings.CutPrefix(line, place)
		if rest, brief := strings.CutPrefix(text, lang.Command(last.Step)+": "); ours && brief {
			text = command + ": " + rest
		}
		out = append(out, text)
	}
	return invalidf("%s", strings.Join(out, "\n"))
}

// lastStepObserver remembers the last step of a scenario's run. It also keeps a one-line summary of each earlier step
// that failed, and of each violated invariant.
type lastStepObserver struct {
	runner.Discard
	index  int
	step   runner.Step
	failed []string
}

func (l *lastStepObserver) Step(s runner.Step) {
	if l.index >= 0 && l.step.Outcome == runner.Fail {
		l.addFailure(fmt.Sprintf("%s:%d FAIL %s", l.step.File, l.step.Line, l.step.Text))
	}
	l.index = s.Index
	l.step = s
}

func (l *lastStepObserver) Invariant(i runner.Invariant) {
	if i.OK {
		return
	}
	on := ""
	if i.Node != "" {
		on = " on " + i.Node
	}
	title := report.InvariantTitles[i.ID]
	l.addFailure(fmt.Sprintf("%s:%d FAIL invariant %d%s: %s", l.step.File, i.After, i.ID, on, title))
}

// addFailure records the summary of a failure, unless it is a duplicate.
func (l *lastStepObserver) addFailure(line string) {
	if !slices.Contains(l.failed, line) {
		l.failed = append(l.failed, line)
	}
}

// printFailures prints up to maxFailures recorded failures, followed by the towtank run command that explains them.
func (l *lastStepObserver) printFailures(w io.Writer, path string, seed uint64) {
	for _, line := range l.failed[:min(len(l.failed), maxFailures)] {
		fmt.Fprintln(w, line)
	}
	if n := len(l.failed) - maxFailures; n > 0 {
		fmt.Fprintf(w, "and %d more\n", n)
	}
	if len(l.failed) == 0 {
		return
	}
	with := ""
	if seed != 1 {
		with = fmt.Sprintf("--seed %d ", seed)
	}
	fmt.Fprintf(w, "towtank run %s%s says why\n", with, escape.Word(path))
}
