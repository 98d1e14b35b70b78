package cli

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"towtank/lib/escape"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/judge/failure"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

// replayOptions holds the flags of towtank replay. The command towtank shrink also uses the fields cfg, seed and
// seedSet.
type replayOptions struct {
	cfg      fuzz.Config
	seed     uint64
	seedSet  bool
	step     int
	trace    string
	dump     string
	print    bool
	verbose  bool
	report   string
	agentLog bool
}

// newReplay returns the command towtank replay, which repeats a generated or saved scenario exactly.
func newReplay(t *terminal) *cobra.Command {
	o := replayOptions{cfg: fuzz.DefaultConfig()}
	c := &cobra.Command{
		Use:   "replay FILE|--seed N",
		Short: "Repeat a generated scenario exactly, and inspect it",
		Long: `Run the scenario generated from a seed, or a saved file, and print the hash of its event log. The
hash is the same on every run. A file uses the seed in its "# seed=N" comment, unless you give
--seed. As in towtank fuzz, probes without an expectation are checked against the reference model.

--step stops after that many steps. --dump then shows a node, and --trace the path of a packet.
Without --step, they show the state after the last step, before faults are healed.

Exit status: 0 everything passed; 1 something failed; 2 invalid file or arguments.`,
		Example: `  towtank replay --seed 4711
  towtank replay --seed 4711 --print > seed.scenario
  towtank replay --seed 4711 --step 120 --dump 'n1 switch'
  towtank replay failing/seed-4711-shrunk.scenario --trace 'default/p1 -> svc/default/s1:80'`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.seedSet = cmd.Flags().Changed("seed")
			if err := checkGeneratorFlags(cmd, args); err != nil {
				return err
			}
			if err := checkOutput("--report", o.report, args...); err != nil {
				return err
			}
			return t.replay(&o, args)
		},
	}
	f := c.Flags()
	f.Uint64Var(&o.seed, "seed", 1, "seed to generate the scenario from, or to run the file with")
	configFlags(c, &o.cfg)
	f.IntVar(&o.step, "step", 0, "stop after this many steps")
	f.StringVar(&o.trace, "trace", "", "then show the path of a packet: `'FROM -> TO'`")
	f.StringVar(&o.dump, "dump", "", "then show the state of a node: `'NODE [switch|host|store]'`")
	f.StringVar(&o.report, "report", "", "write a self-contained HTML report to this `file`")
	f.BoolVar(&o.agentLog, "agent-log", false, agentLogUsage)
	f.BoolVar(&o.print, "print", false, "print the scenario instead of running it")
	f.BoolVarP(&o.verbose, "verbose", "v", false, "show every step, not only what failed")
	return c
}

// checkGeneratorFlags returns an error if the arguments name a scenario file and a flag of the scenario generator, such
// as --steps, is set. Those flags have no effect on an existing file.
func checkGeneratorFlags(cmd *cobra.Command, args []string) error {
	for _, name := range []string{"steps", "nodes", "profile", "datapath"} {
		if len(args) > 0 && cmd.Flags().Changed(name) {
			return invalidf("--%s: applies only to a scenario generated from --seed, found the file %s", name, args[0])
		}
	}
	return nil
}

// loadScenario parses the scenario file that the arguments name. Without an argument, it generates a scenario from
// --seed.
//
// It also returns the seed to run the scenario with. An explicit --seed takes precedence over a seed that is recorded
// in the file. generatorSeed is the seed that generated the scenario, or 0 for a file.
func (t *terminal) loadScenario(o *replayOptions, args []string) (f *lang.File, seed, generatorSeed uint64, err error) {
	if err := invariant.CheckExemptions(o.cfg.Without); err != nil {
		return nil, 0, 0, invalidf("--without: %w", err)
	}
	if len(args) == 0 {
		if !o.seedSet {
			return nil, 0, 0, invalidf("give a FILE, or --seed N")
		}
		if err := o.cfg.Check(); err != nil {
			return nil, 0, 0, invalidf("--%w", err)
		}
		if f, err = fuzz.Generate(o.seed, o.cfg); err != nil {
			return nil, 0, 0, &exitError{exitFailed, err}
		}
		return f, o.seed, o.seed, nil
	}
	if f, err = t.parse(args[0]); err != nil {
		return nil, 0, 0, err
	}
	seed = o.seed
	own, ok, err := fuzz.SeedOf(f)
	switch {
	case err != nil && !o.seedSet:
		return nil, 0, 0, invalidf("%w", err)
	case ok && !o.seedSet:
		seed = own
	}
	return f, seed, 0, nil
}

// replayNote returns a line for a user who runs a file from towtank fuzz or shrink with another command than replay. It
// returns "" for other files, which have no "# seed=N" comment.
func replayNote(f *lang.File, path string) string {
	seed, isSaved, _ := f.Seed() // for these commands, an invalid seed is only a comment
	if !isSaved {
		return ""
	}
	return fmt.Sprintf("note: to repeat the saved run, with seed %d and the fuzzer's checks: towtank replay %s\n",
		seed, escape.Word(path))
}

func (t *terminal) replay(o *replayOptions, args []string) error {
	f, seed, generatorSeed, err := t.loadScenario(o, args)
	if err != nil {
		return err
	}
	if o.step < 0 {
		return invalidf("--step: found %d, allowed: 1 and more", o.step)
	}
	if o.print {
		_, err := t.out.Write(fuzz.Text(f, seed, nil, generatorSeed, o.cfg.Args()))
		return err
	}
	if o.trace != "" || o.dump != "" {
		return t.replayAndInspect(o, f, seed)
	}
	text := &report.Text{W: t.out, Verbose: o.verbose, Color: t.color}
	if !o.verbose {
		text.Max = maxFailures
	}
	var obs runner.Observer = &noEndObserver{text}
	with := fuzz.RunOptions{Seed: seed, Stop: o.step, Without: o.cfg.Without}
	var rec *record.Recorder
	if o.report != "" {
		source := ""
		if len(args) > 0 {
			source = sourceOf(args[0])
		}
		rec = record.New(f, source)
		obs = teeObserver{obs, rec}
	}
	with.With = func(opts runner.Options) runner.Options {
		opts.AgentLog = agentLog(o.agentLog, t.err)
		if rec != nil {
			return rec.Watch(opts)
		}
		return opts
	}
	with.Observer = obs
	run := fuzz.Do(f, with)
	if rec != nil {
		if err := writePage(o.report, f.Name, rec.Run); err != nil {
			return err
		}
	}
	result := "PASS"
	if len(run.Findings) > 0 {
		result = "FAIL"
	}
	for i := range run.Findings {
		if run.Findings[i].What == "panic" {
			fmt.Fprintln(t.out, run.Findings[i].Detail)
		}
	}
	fmt.Fprintf(t.out, "%s seed=%d steps=%d findings=%d virtual=%s hash=%s  %s\n", result, seed, run.Steps,
		len(run.Findings), report.Short(run.Virtual), run.Hash, f.Name)
	switch {
	case run.Wrong != nil:
		return invalidScenario(run.Wrong)
	case len(run.Findings) > 0:
		return &exitError{code: exitFailed}
	}
	return nil
}

// replayAndInspect runs scenario f, and then prints the packet trace of --trace and the node state of --dump. With
// --step, it stops the scenario after that many steps. It modifies f.Lines.
func (t *terminal) replayAndInspect(o *replayOptions, f *lang.File, seed uint64) error {
	list, err := f.Expand()
	if err != nil {
		return invalidf("%w", err)
	}
	if o.step > 0 && o.step < len(list) {
		if f.Lines, err = truncateAtStep(f.Lines, o.step); err != nil {
			return err
		}
	}
	added := 0
	for _, command := range []string{prefixed("trace", o.trace), prefixed("dump", o.dump)} {
		if command == "" {
			continue
		}
		step, err := lang.ParseStep(command)
		if err != nil {
			return invalidf("--%s", strings.TrimPrefix(err.Error(), "step:1: "))
		}
		added++
		f.Lines = append(f.Lines, lang.Line{Number: len(f.Lines) + 1, Step: step})
	}
	list, _ = f.Expand()
	obs := &tailObserver{text: &report.Text{W: t.out, Verbose: true, Color: t.color}, from: len(list) - added}
	// CheckProbes affects which packets are sent, so it must be set as in fuzz.Do.
	opts := runner.Options{Seed: seed, NoEnd: true, CheckProbes: true, AgentLog: agentLog(o.agentLog, t.err)}
	_, err = runner.Run(f, opts, obs)
	if errors.Is(err, runner.ErrCall) {
		return invalidScenario(err)
	}
	return err
}

// prefixed joins a command and its arguments with a space. It returns "" if the arguments are empty.
func prefixed(command, rest string) string {
	if rest == "" {
		return ""
	}
	return command + " " + rest
}

// truncateAtStep returns a scenario's lines up to and including the n-th step. It returns an error if there is a loop
// before that step, because a loop cannot be cut.
func truncateAtStep(lines []lang.Line, n int) ([]lang.Line, error) {
	for i := range lines {
		if lines[i].Loop != nil {
			return nil, invalidf("--step: line %d is a loop; towtank shrink -o unrolls it", lines[i].Number)
		}
		if lines[i].Step != nil {
			n--
			if n == 0 {
				return lines[:i+1], nil
			}
		}
	}
	return lines, nil
}

// tailObserver prints only the last steps of a scenario's run, starting at a given step index.
type tailObserver struct {
	runner.Discard
	text *report.Text
	from int
}

func (l *tailObserver) Step(s runner.Step) {
	if s.Index >= l.from {
		l.text.Step(s)
	}
}

// noEndObserver prints a run as text but omits the final result line, which the caller prints itself.
type noEndObserver struct{ *report.Text }

func (noEndObserver) End(runner.End) {}

// newShrink returns the command towtank shrink, which reduces a failing scenario to a minimal one.
func newShrink(t *terminal) *cobra.Command {
	o := replayOptions{cfg: fuzz.DefaultConfig()}
	out := ""
	within := fuzz.DefaultShrink
	c := &cobra.Command{
		Use:   "shrink FILE|--seed N",
		Short: "Reduce a failing scenario to a minimal one",
		Long: `Remove steps from a failing scenario, then arguments, nodes and parts of manifests, as long as it
still fails in the same way, and no earlier step fails. An invariant must fail for the same kind of
object. An expectation must fail for the same reason, with the same objects on the packet's path,
and the reference model must still agree with it. If the model cannot tell, the steps that the
expectation depends on stay. Loops are unrolled. The result is a scenario file with a comment that
describes the failure.

Exit status: 0 the scenario was shrunk; 1 it does not fail; 2 invalid file or arguments.`,
		Example: `  towtank shrink --seed SEED -o small.scenario        a seed that towtank fuzz reported
  towtank shrink failing/seed-4711.scenario > small.scenario`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.seedSet = cmd.Flags().Changed("seed")
			if err := checkGeneratorFlags(cmd, args); err != nil {
				return err
			}
			if within <= 0 {
				return invalidf("--within: found %s, allowed: more than 0", within)
			}
			f, seed, generatorSeed, err := t.loadScenario(&o, args)
			if err != nil {
				return err
			}
			var w io.Writer = t.out
			small, err := fuzz.Shrink(f,
				fuzz.ShrinkOptions{Seed: seed, Within: within, Progress: t.shrinkProgress(), Without: o.cfg.Without})
			if t.interactive {
				fmt.Fprint(t.err, "\r\x1b[K")
			}
			if errors.Is(err, runner.ErrCall) {
				return invalidScenario(err)
			} else if err != nil {
				return &exitError{exitFailed, err}
			}
			text := fuzz.Text(small.File, small.Seed, &small.Finding, generatorSeed, o.cfg.Args())
			how := ""
			if !small.Complete {
				how = " (the time was up: --within)"
			}
			fmt.Fprintf(t.err, "%d steps, of %d up to the failure, after %d runs%s\n%s\n", small.Steps, small.From,
				small.Runs, how, strings.TrimSpace(small.Finding.String()))
			if why := small.Finding.Text; why != "" {
				fmt.Fprintln(t.err, report.Sentence(why))
			}
			fmt.Fprint(t.err, opinionNotes[small.Finding.Opinion])
			if out != "" {
				return writeFile(out, text)
			}
			_, err = w.Write(text)
			return err
		},
	}
	f := c.Flags()
	f.Uint64Var(&o.seed, "seed", 1, "seed to generate the scenario from, or to run the file with")
	configFlags(c, &o.cfg)
	f.StringVarP(&out, "output", "o", "", "write the scenario to this `file`")
	f.DurationVar(&within, "within", fuzz.DefaultShrink, "time limit for shrinking")
	return c
}

// opinionNotes has a line for each case in which a correct agent may not pass the shrunk scenario.
var opinionNotes = map[failure.Opinion]string{
	failure.CannotTell:  keptDependencies,
	failure.Doubts:      keptDependencies,
	failure.Contradicts: "The reference model disagrees with this expectation, so a correct agent fails it too.\n",
}

const keptDependencies = "The reference model cannot confirm this expectation, so the steps that it depends on stay.\n"

// shrinkProgress returns a callback that prints the progress of shrinking, or nil if standard error is not a terminal.
func (t *terminal) shrinkProgress() func(runs, steps int) {
	if !t.interactive {
		return nil
	}
	return func(runs, steps int) { fmt.Fprintf(t.err, "\r\x1b[K%d steps, %d runs", steps, runs) }
}
