package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"towtank/lib/escape"
	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// fuzzOptions are the options of towtank fuzz.
type fuzzOptions struct {
	cfg     fuzz.Config
	seeds   string
	period  time.Duration
	jobs    int
	out     string
	json    string
	shrink  bool
	corpus  string
	stop    bool
	steer   bool
	tally   bool
	sweep   int
	backend string
}

// defaultSeeds is the number of seeds to run if neither --seeds nor --for is given.
const defaultSeeds = 200

const tallyUsage = "print a table with the results of each rule of the invariants"

// newFuzz returns the command towtank fuzz, which runs generated scenarios and reports failures.
func newFuzz(t *terminal) *cobra.Command {
	o := fuzzOptions{cfg: fuzz.DefaultConfig()}
	c := &cobra.Command{
		Use:   "fuzz",
		Short: "Run generated scenarios and report failures",
		Long: `Generate a scenario from each seed, run it, and report failures: a violated invariant, a failed
expectation, a cluster that never settles, or a panic. A scenario runs in rounds. In each round,
objects change and faults occur at the same time; then the faults are healed, and all traffic must
work.

The summary shows how many observations of the invariants passed, how many an exemption accepted,
and how many could not be judged. --tally shows that for each rule.

With --out, each failing seed is saved as a scenario file, which towtank replay repeats. --shrink
also reduces it to the fewest steps that still fail. See docs/development/fuzzing.md for what to do
next.

Exit status: 0 no failures; 1 a seed failed, or a signal interrupted the run; 2 invalid arguments.`,
		Example: `  towtank fuzz --seeds 1..1000
  towtank fuzz --for 10m --profile egress --out failing/ --shrink
  towtank fuzz --seeds 5001..6000 --json results.jsonl && towtank fuzz merge results*.jsonl
  sudo towtank fuzz --backend netns --profile real --for 30m --out failing/`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("for") && o.period <= 0 {
				return invalidf("--for: found %s, allowed: more than 0", o.period)
			}
			return t.fuzz(&o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.seeds, "seeds", "", "the seeds `A..B` (default 1..200, or from 1 on with --for)")
	f.DurationVar(&o.period, "for", 0, "how long to keep running")
	configFlags(c, &o.cfg)
	f.StringVar(&o.backend, "backend", "sim", "where to run: "+strings.Join(lang.Backends, ", "))
	f.IntVar(&o.jobs, "jobs", runtime.GOMAXPROCS(0), "how many seeds to run at once")
	f.StringVar(&o.out, "out", "", "write failing seeds to this `directory`")
	f.StringVar(&o.json, "json", "", "write the results of all seeds to this `file`, as JSON lines")
	f.BoolVar(&o.shrink, "shrink", false, "shrink the first seed of each kind of failure (needs --out)")
	f.BoolVar(&o.stop, "stop", false, "stop at the first failing seed")
	f.BoolVar(&o.tally, "tally", false, tallyUsage)
	f.BoolVar(&o.steer, "steer", false, "prefer variations of seeds that added coverage")
	f.IntVar(&o.sweep, "sweep", 0, "rerun each seed with an agent killed at every `N`th write (needs --profile sweep)")
	f.StringVar(&o.corpus, "corpus", "", "write the seeds that added coverage to this `file`")
	c.AddCommand(newMerge(t))
	return c
}

// configFlags registers the flags of the scenario generator, which fuzz, replay and shrink share.
func configFlags(c *cobra.Command, cfg *fuzz.Config) {
	f := c.Flags()
	f.IntVar(&cfg.Steps, "steps", cfg.Steps, fmt.Sprintf(
		"number of random steps per scenario (%d to %d); planned episodes add more", fuzz.MinSteps, fuzz.MaxSteps))
	f.IntVar(&cfg.Nodes, "nodes", cfg.Nodes, fmt.Sprintf("number of nodes (1 to %d)", fuzz.MaxNodes))
	f.StringVar(&cfg.Profile, "profile", cfg.Profile, "which steps to favour: "+strings.Join(fuzz.Profiles(), ", "))
	f.StringVar(&cfg.Datapath, "datapath", cfg.Datapath,
		"datapath to simulate: kernel or userspace (default: kernel for even seeds, userspace for odd)")
	f.StringVar(&cfg.Kill, "kill", "", "kill one agent at `NODE:WRITES:die[-after]` (needs --profile sweep)")
	f.StringVar(&cfg.Without, "without", "", "switch off these `exemptions` of the invariants, separated by commas")
}

// seedRange parses the value of --seeds: an inclusive range A..B, or a single seed.
func seedRange(text string) (from, to uint64, err error) {
	a, b, two := strings.Cut(text, "..")
	if !two {
		b = a
	}
	from, err1 := strconv.ParseUint(a, 10, 64)
	to, err2 := strconv.ParseUint(b, 10, 64)
	if err1 != nil || err2 != nil || from > to || to == 0 {
		return 0, 0, invalidf("--seeds: found %q, allowed: A..B with numbers, A not above B", text)
	}
	return from, to, nil
}

// campaign validates the options, and returns the fuzzing campaign that they describe.
func (o *fuzzOptions) campaign() (*fuzz.Campaign, error) {
	if err := checkDatapath(o.backend, o.cfg.Datapath); err != nil {
		return nil, err
	}
	if err := o.cfg.Check(); err != nil {
		return nil, invalidf("towtank fuzz: --%w", err)
	}
	if o.jobs < 1 {
		return nil, invalidf("--jobs: found %d, allowed: 1 and more", o.jobs)
	}
	if o.shrink && o.out == "" {
		return nil, invalidf("--shrink: say with --out where the scenarios are to be written")
	}
	if info, err := os.Stat(o.out); o.out != "" && err == nil && !info.IsDir() {
		return nil, invalidf("--out: found the file %s, allowed: a directory, or a name that is free", o.out)
	}
	if err := errors.Join(checkOutput("--json", o.json), checkOutput("--corpus", o.corpus)); err != nil {
		return nil, err
	}
	b, err := lookupBackend(o.backend)
	if err != nil {
		return nil, err
	}
	c := &fuzz.Campaign{Config: o.cfg, From: 1, For: o.period, Jobs: o.jobs, Steer: o.steer, On: b.run}
	c.Sweep = o.sweep
	if o.sweep < 0 || (o.sweep > 0 && o.backend != "sim") {
		return nil, invalidf("--sweep: allowed: 1 and more, with --backend sim only")
	}
	c.Coverage = o.backend == "sim" // only the simulator measures coverage
	needsSimulator := o.steer || o.corpus != "" || o.shrink
	if !c.Coverage && needsSimulator {
		return nil, invalidf("--steer, --corpus and --shrink: allowed with --backend sim only")
	}
	switch {
	case o.seeds != "":
		c.From, c.To, err = seedRange(o.seeds)
	case o.period == 0:
		c.To = defaultSeeds
	}
	return c, err
}

func (t *terminal) fuzz(o *fuzzOptions) error {
	c, err := o.campaign()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	results, err := newResultWriter(o)
	if err != nil {
		return &exitError{exitInvalid, err}
	}
	began := time.Now()
	p := &fuzzProgress{t: t, began: began, lastPrinted: began}
	if o.seeds != "" {
		p.total = c.To - c.From + 1
	}
	shrunk := map[string]bool{}
	c.Each = func(s *fuzz.Seed) {
		p.addSeed(s)
		results.write(s)
		if s.Failed() {
			p.clear()
			t.reportFailedSeed(o, s, shrunk)
			if o.stop {
				stop()
			}
		}
	}
	sum, err := c.Run(ctx)
	p.clear()
	if err = errors.Join(err, results.close()); err != nil {
		return &exitError{exitInvalid, err}
	}
	if o.tally {
		sum.Tally.Write(t.out)
	}
	sum.Write(t.out, time.Since(began))
	switch {
	case sum.Failed > 0:
		return &exitError{code: exitFailed}
	case ctx.Err() != nil:
		return &exitError{exitFailed, errors.New("ended early by a signal: not all seeds ran")}
	case sum.Seeds == 0:
		return invalidf("--for: no seed began within %s", o.period)
	}
	return nil
}

// reportFailedSeed prints why the scenario of a fuzzing seed failed. If --out is set, it also saves the scenario,
// provided that the run has findings, such as a violated invariant. shrunkKinds holds the kinds of failure for which a
// minimal scenario was already written.
func (t *terminal) reportFailedSeed(o *fuzzOptions, s *fuzz.Seed, shrunkKinds map[string]bool) {
	fmt.Fprintf(t.out, "seed %d: FAIL\n", s.Seed)
	if s.Wrong != "" {
		fmt.Fprintf(t.out, "  the scenario is wrong: %s\n", s.Wrong)
	}
	for i := range s.Findings {
		if i == maxFailures {
			fmt.Fprintf(t.out, "  and %d more\n", len(s.Findings)-i)
			break
		}
		fmt.Fprintf(t.out, "  step %d: %s\n", s.Findings[i].Line, s.Findings[i].String())
	}
	if o.backend == "sim" {
		fmt.Fprintf(t.out, "  replay: towtank replay --seed %d%s\n", s.Seed, s.Args)
	} else {
		fmt.Fprintf(t.out, "  replay: towtank fuzz --backend %s --seeds %d%s\n", o.backend, s.Seed, s.Args)
	}
	if o.out == "" || len(s.Findings) == 0 {
		return
	}
	if err := t.saveFailedSeed(o, s, shrunkKinds); err != nil {
		fmt.Fprintln(t.err, err)
	}
}

// saveFailedSeed writes the scenario of a failed fuzzing seed to the directory of --out. If the seed ran in the
// simulator, it also writes an HTML report.
//
// With --shrink it also writes a minimal failing scenario, but only once for each kind of failure. It uses shrunkKinds
// to remember the kinds that it has handled.
func (t *terminal) saveFailedSeed(o *fuzzOptions, s *fuzz.Seed, shrunkKinds map[string]bool) error {
	cfg := o.cfg
	cfg.Kill = s.Kill
	f, err := fuzz.Generate(s.Seed, cfg)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return err
	}
	first := s.Findings[0]
	path := filepath.Join(o.out, fmt.Sprintf("seed-%d.scenario", s.Seed))
	text := fuzz.Text(f, s.Seed, &first, s.Seed, s.Args)
	if err := os.WriteFile(path, text, 0o644); err != nil {
		return err
	}
	if o.backend != "sim" { // the HTML report can only show a run in the simulator
		return nil
	}
	command := "towtank replay " + escape.Word(path)
	if cfg.Without != "" {
		command += " --without " + cfg.Without
	}
	fmt.Fprintf(t.out, "  saved: %s\n", command)
	if err := writeFindingPage(path, text, s.Seed, cfg.Without); err != nil {
		return err
	}
	if !o.shrink || shrunkKinds[first.Key()] {
		return nil
	}
	shrunkKinds[first.Key()] = true
	small, err := fuzz.Shrink(f, fuzz.ShrinkOptions{Seed: s.Seed, Target: &first, Without: cfg.Without})
	if err != nil {
		return err
	}
	path = filepath.Join(o.out, fmt.Sprintf("seed-%d-shrunk.scenario", s.Seed))
	fmt.Fprintf(t.out, "  shrunk from %d to %d steps: %s\n", small.From, small.Steps, path)
	text = fuzz.Text(small.File, small.Seed, &small.Finding, s.Seed, s.Args)
	if err := os.WriteFile(path, text, 0o644); err != nil {
		return err
	}
	return writeFindingPage(path, text, small.Seed, cfg.Without)
}

// resultWriter writes the result files of towtank fuzz. Each seed's result becomes one JSON line in the file of --json.
// The seeds that added coverage are written to the file of --corpus when the writer is closed.
type resultWriter struct {
	file   *os.File
	w      *bufio.Writer
	err    error
	corpus string
	seeds  []string
	args   string
}

func newResultWriter(o *fuzzOptions) (*resultWriter, error) {
	r := &resultWriter{corpus: o.corpus, args: o.cfg.Args()}
	if o.json == "" {
		return r, nil
	}
	f, err := os.Create(o.json)
	if err != nil {
		return nil, err
	}
	r.file, r.w = f, bufio.NewWriter(f)
	return r, nil
}

func (r *resultWriter) write(s *fuzz.Seed) {
	if len(s.Reached) > 0 {
		r.seeds = append(r.seeds, fmt.Sprintf("%d%s  # %d new, such as %s", s.Seed, r.args, len(s.Reached),
			s.Reached[0]))
	}
	if r.w == nil || r.err != nil {
		return
	}
	data, err := json.Marshal(s)
	if err == nil {
		_, err = r.w.Write(append(data, '\n'))
	}
	r.err = err
}

func (r *resultWriter) close() error {
	if r.corpus != "" {
		if err := os.WriteFile(r.corpus, []byte(strings.Join(r.seeds, "\n")+"\n"), 0o644); err != nil {
			return err
		}
	}
	if r.w == nil {
		return nil
	}
	return errors.Join(r.err, r.w.Flush(), r.file.Close())
}

// fuzzProgress prints the progress of towtank fuzz to standard error. On a terminal it overwrites one line. Elsewhere
// it prints a new line at most every plainProgressInterval.
type fuzzProgress struct {
	t           *terminal
	began       time.Time
	lastPrinted time.Time
	total       uint64 // 0 if unknown
	seeds       uint64
	failed      int
	reached     int
	virtual     time.Duration
	shown       bool
}

// plainProgressInterval is how often fuzz prints its progress if standard error is not a terminal.
const plainProgressInterval = 30 * time.Second

// addSeed counts a finished seed, and prints the progress if enough time has passed since the last update.
func (p *fuzzProgress) addSeed(s *fuzz.Seed) {
	p.seeds++
	p.virtual += time.Duration(s.Virtual)
	p.reached += len(s.Reached)
	if s.Failed() {
		p.failed++
	}
	every := plainProgressInterval
	end := "\n"
	if p.t.interactive {
		every = progressInterval
		end = ""
	}
	now := time.Now()
	if now.Sub(p.began) < progressDelay || now.Sub(p.lastPrinted) < every {
		return
	}
	p.lastPrinted = now
	of := ""
	if p.total > 0 {
		of = fmt.Sprintf(" of %d", p.total)
	}
	p.clear()
	fmt.Fprintf(p.t.err, "%d%s seeds, %d failed, %.1f seeds/s, %.1f simulated hours, reached %d, %s%s", p.seeds, of,
		p.failed,
		float64(p.seeds)/now.Sub(p.began).Seconds(), p.virtual.Hours(), p.reached, report.Short(now.Sub(p.began)), end)
	p.shown = p.t.interactive
}

func (p *fuzzProgress) clear() {
	if p.shown {
		fmt.Fprint(p.t.err, "\r\x1b[K")
		p.shown = false
	}
}

// newMerge returns the command towtank fuzz merge, which combines the JSON results of several fuzz runs.
func newMerge(t *terminal) *cobra.Command {
	var tally bool
	c := &cobra.Command{
		Use:   "merge FILE...",
		Short: "Combine the results of several fuzz runs",
		Long: `Combine files written by towtank fuzz --json. Print how many seeds ran, each kind of failure once,
and the total coverage. A seed that is in several files counts once.

Exit status: 0 no failures; 1 a seed failed; 2 invalid file, or no seeds.`,
		Example: "  towtank fuzz merge results/*.jsonl",
		Args:    requireFiles,
		RunE: func(_ *cobra.Command, args []string) error {
			sum := fuzz.NewSummary()
			for _, name := range args {
				if err := mergeFile(sum, name); err != nil {
					return &exitError{exitInvalid, err}
				}
			}
			if sum.Seeds == 0 {
				return invalidf("%s: found no results of seeds", strings.Join(args, ", "))
			}
			if tally {
				sum.Tally.Write(t.out)
			}
			sum.Write(t.out, 0)
			if sum.Failed > 0 {
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}
	c.Flags().BoolVar(&tally, "tally", false, tallyUsage)
	return c
}

func mergeFile(sum *fuzz.Summary, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return sum.Merge(name, f)
}
