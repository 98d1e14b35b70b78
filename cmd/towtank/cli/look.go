package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"towtank/internal/ground/plain"
	"towtank/internal/try/plan"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/table"
	"towtank/sim/kube"
)

// lookOptions are the options of the commands that run a file and then look at what it led to.
type lookOptions struct {
	seed uint64
	line int
	json bool
	// namespace is set only by trace.
	namespace string
}

func (o *lookOptions) flags(c *cobra.Command) {
	c.Flags().Uint64Var(&o.seed, "seed", 1, "random seed; the same seed repeats the same run")
	c.Flags().IntVar(&o.line, "line", 0, "run the file only up to and including this `line`")
	c.Flags().BoolVar(&o.json, "json", false, "print a JSON object in the format of towtank run --json")
}

// checkLine refuses a line that no file has: 0 is the end only if nothing is given.
func (o *lookOptions) checkLine(c *cobra.Command) error {
	if c.Flags().Changed("line") && o.line < 1 {
		return wrongf("--line: found %d, allowed: 1 and more", o.line)
	}
	return nil
}

// look runs a file up to a line, then one more command, and has show print what that showed. Steps of the file that
// fail are told on the standard error, in a line each; they are no reason not to look. Nor is a change that was
// refused, as the run goes on after it, but then the exit status is that of towtank run.
func (t *terminal) look(o *lookOptions, path, command string, show func(scenarios.Step) error) error {
	made, err := t.manifests(path)
	if err != nil {
		return err
	}
	f, err := t.fileOf(o, path, made)
	if err != nil {
		return err
	}
	return t.lookAt(o, path, made, f, command, func(s scenarios.Step, _ *scenarios.Live) error {
		if o.json {
			(&report.JSON{W: t.out}).Step(s)
		} else if err := show(s); err != nil {
			return err
		}
		if made != nil && s.Detail == table.Empty && len(made.Left) > 0 {
			fmt.Fprintln(t.err, plain.Text("Left out of the cluster: "+strings.Join(made.Left, "; ")))
		}
		return nil
	})
}

// fileOf returns the scenario of a plan or, if there is none, that of the path.
func (t *terminal) fileOf(o *lookOptions, path string, made *plan.Plan) (*lang.File, error) {
	switch {
	case made == nil:
		return t.parse(path)
	case o.line > 0:
		return nil, wrongf("--line: found manifests, allowed: a scenario; towtank try --scenario %s makes one",
			plain.Word(path))
	}
	return made.File, nil
}

// lookAt runs a file and a command, and passes the command's step to show. The plan is nil if the file is a scenario.
func (t *terminal) lookAt(o *lookOptions, path string, made *plan.Plan, f *lang.File, command string,
	show func(scenarios.Step, *scenarios.Live) error) error {
	f, err := withLast(f, o.line, command)
	if err != nil {
		return err
	}
	if s, ok := f.Lines[len(f.Lines)-1].Step.(lang.Trace); ok && made != nil && made.IsAPIServer(s.To.Address) {
		return wrongf("%s: the Service of the API server is not simulated; towtank check tries it", command)
	}
	list, err := f.Expand()
	if err != nil {
		return &status{exitWrong, err}
	}
	last := &lastStep{index: -1}
	var live *scenarios.Live
	_, err = scenarios.Run(f, scenarios.Options{Seed: o.seed, NoEnd: true, NoInvariants: made != nil,
		Live: func(l *scenarios.Live) { live = l }}, last)
	var invalid *kube.InvalidError
	if made != nil && errors.As(err, &invalid) {
		return &status{exitWrong, made.Locate(err)}
	}
	last.tell(t.err, path, o.seed)
	answered := last.index == len(list)-1
	switch {
	case errors.Is(err, scenarios.ErrCall) && !answered && made != nil:
		return notOfTheFile(err, f)
	case errors.Is(err, scenarios.ErrCall) && !answered:
		return beforeThat(notOfTheFile(err, f), err, f)
	case err != nil && !errors.Is(err, scenarios.ErrCall):
		return &status{exitFailed, err}
	case last.index < 0:
		return &status{exitCannot, fmt.Errorf("%s is not for the backend sim: nothing ran", f.Name)}
	}
	if shown := show(last.step, live); shown != nil {
		return shown
	}
	if err != nil {
		return &status{code: exitWrong}
	}
	return nil
}

// beforeThat adds to the error of a file that ends at a wrong line how to look at what was there before it.
func beforeThat(said, err error, f *lang.File) error {
	var wrong *scenarios.LineError
	if !errors.As(err, &wrong) || wrong.Line <= f.Lines[0].Number || wrong.Line == f.Lines[len(f.Lines)-1].Number {
		return said
	}
	return wrongf("%w\nwith --line %d you see what is there before it", said, wrong.Line-1)
}

// notOfTheFile returns an error of a run or a check without the place in the file where it is about the command behind
// the last line: that stands on the command line, and nowhere in the file.
func notOfTheFile(err error, f *lang.File) error {
	last := f.Lines[len(f.Lines)-1]
	place := fmt.Sprintf("%s:%d: ", f.Name, last.Number)
	command := last.Step.String()
	var out []string
	for line := range strings.SplitSeq(wrongCall(err).Error(), "\n") {
		text, ours := strings.CutPrefix(line, place)
		if rest, brief := strings.CutPrefix(text, lang.Command(last.Step)+": "); ours && brief {
			text = command + ": " + rest
		}
		out = append(out, text)
	}
	return wrongf("%s", strings.Join(out, "\n"))
}

// lastStep is an observer that keeps the last step, and in a line what failed before.
type lastStep struct {
	index  int
	step   scenarios.Step
	failed []string
}

func (l *lastStep) Step(s scenarios.Step) {
	if l.index >= 0 && l.step.Outcome == scenarios.Fail {
		l.fail(fmt.Sprintf("%s:%d FAIL %s", l.step.File, l.step.Line, l.step.Text))
	}
	l.index = s.Index
	l.step = s
}

func (l *lastStep) Invariant(i scenarios.Invariant) {
	if i.OK {
		return
	}
	on := ""
	if i.Node != "" {
		on = " on " + i.Node
	}
	l.fail(fmt.Sprintf("%s:%d FAIL invariant %d%s: %s", l.step.File, i.After, i.ID, on, report.InvariantTitles[i.ID]))
}

// fail keeps a line, once.
func (l *lastStep) fail(line string) {
	if !slices.Contains(l.failed, line) {
		l.failed = append(l.failed, line)
	}
}

func (l *lastStep) End(scenarios.End) {}

// tell prints what failed, and how to see more of it.
func (l *lastStep) tell(w io.Writer, path string, seed uint64) {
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
	fmt.Fprintf(w, "towtank run %s%s says why\n", with, plain.Word(path))
}
