package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"towtank/internal/try/inputs"
	"towtank/scenarios/report"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// runOptions are the options of towtank run.
type runOptions struct {
	backend        string
	seed           uint64
	json           bool
	verbose        bool
	jobs           int
	events         string
	agentLog       bool
	junit          string
	dirty          bool
	datapath       string
	report         string
	pcap           string
	backendOptions backendOptions
}

// defaultMaxGuests caps the default of --jobs for the kernel backend, because each virtual machine uses up to 4 GB.
const defaultMaxGuests = 4

// newRun returns the command towtank run, which runs scenarios and reports failures.
func newRun(t *terminal) *cobra.Command {
	o := runOptions{}
	c := &cobra.Command{
		Use:   "run FILE|DIR|-...",
		Short: "Run scenarios and report failures",
		Long: `Run scenario files. A directory stands for all *.scenario files below it, except those in testdata
directories, and - is the standard input. builtin: runs the scenarios built into this program, and
builtin:egress runs one directory of them.

For each failure, run prints the reason, the expected and actual results, and the path of the
packet. A file ends with a line that gives its result and, if it failed, the command that repeats
the run. Without -v, run prints at most ten failures per file, plus the output of steps such as
trace and get. If there are several files, those that pass without a note appear only in the
summary. A note points to a line that probably checks or changes nothing.

Exit status: 0 all expectations and invariants passed; 1 one failed; 2 invalid file or arguments; 3
the backend cannot run here, or every file was skipped.`,
		Example: `  towtank run -v --seed 7 first.scenario         one file (towtank init writes it), with every step
  towtank run .                                  all scenarios below the current directory
  towtank run builtin:                           all built-in scenarios
  towtank run --json builtin:tour | grep '"kind":"end"'
  towtank run --junit results.xml builtin:tour   write results for a CI server
  towtank run --report run.html builtin:tour     write a report to open in a browser
  towtank run --pcap run.pcapng first.scenario   capture packets for Wireshark
  towtank run --events events.log first.scenario
  towtank run --backend kernel --linux 5.10 builtin:tour   use real Linux, in a virtual machine
  towtank run --backend cluster builtin:services           use kubectl's current cluster
  generate-a-scenario | towtank run -`,
		Args: func(c *cobra.Command, args []string) error {
			if err := requireFiles(c, args); err != nil {
				return invalidf("%w. The shipped scenarios: towtank run %s", err, inputs.Builtin)
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if o.backend == "kernel" && !c.Flags().Changed("jobs") {
				o.jobs = min(o.jobs, defaultMaxGuests)
			}
			return t.run(&o, args)
		},
	}
	f := c.Flags()
	f.StringVar(&o.backend, "backend", "sim", "where to run: sim, ovsdummy, netns, kernel or cluster")
	f.Uint64Var(&o.seed, "seed", 1, "random seed; the same seed repeats the same run")
	f.BoolVar(&o.json, "json", false, "print JSON lines: steps, invariants, results and invalid files")
	f.BoolVarP(&o.verbose, "verbose", "v", false, "show every step, not only what failed")
	f.IntVar(&o.jobs, "jobs", runtime.GOMAXPROCS(0), "how many files to run at once; results stay in order")
	f.StringVar(&o.junit, "junit", "", "also write the results to this `file` as JUnit XML")
	f.StringVar(&o.report, "report", "", "write a self-contained HTML report to this `file`")
	f.StringVar(&o.pcap, "pcap", "",
		"capture all packets in this `file`, for Wireshark (one scenario only, in the simulator)")
	f.StringVar(&o.events, "events", "",
		"write the event log to this `file`, or with - to standard output (one scenario only)")
	f.BoolVar(&o.agentLog, "agent-log", false, agentLogUsage+" (one scenario only)")
	o.backendOptions.flags(f)
	_ = c.RegisterFlagCompletionFunc("backend", cobra.FixedCompletions(slices.Sorted(maps.Keys(backends)),
		cobra.ShellCompDirectiveNoFileComp))
	f.BoolVar(&o.dirty, "dirty", false, "start nodes with other software's routes, rules, devices and firewall")
	f.StringVar(&o.datapath, "datapath", "",
		"datapath to simulate if the file has no \"option datapath\": kernel (the default) or userspace")
	return c
}

// completeScenarioFiles makes the shell complete arguments to *.scenario files.
func completeScenarioFiles(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return []string{"scenario"}, cobra.ShellCompDirectiveFilterFileExt
}

// requireFiles returns a usage error if args is empty.
func requireFiles(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return invalidf("%s: give files, directories or -; see %s --help", cmd.CommandPath(), cmd.CommandPath())
	}
	return nil
}

// skipReasonPrefix matches the line number at the start of the reason why a scenario was skipped. The summary of a run
// removes the number, so that equal reasons from different files are counted together.
var skipReasonPrefix = regexp.MustCompile(`^line \d+: `)

// fileResult is the result of running one scenario file. The channel done is closed when the other fields are final.
type fileResult struct {
	end        runner.End
	invalidErr error        // the scenario is unreadable or invalid, or an output file failed
	runErr     error        // the backend failed or panicked
	text       bytes.Buffer // buffered output, if several files run
	junitText  bytes.Buffer // the failures as text, for --junit
	run        *record.Run  // the recording, for --report
	note       string       // advice for standard error
	done       chan struct{}
}

// run runs the scenarios that args names, writes the requested reports, and prints a summary.
func (t *terminal) run(o *runOptions, args []string) error {
	b, closeBackend, err := o.backendOptions.backend(t, o.backend)
	if err != nil {
		return err
	}
	defer closeBackend()
	if err := checkDatapath(o.backend, o.datapath); err != nil {
		return err
	}
	if o.jobs < 1 {
		return invalidf("--jobs: found %d, allowed: 1 and more", o.jobs)
	}
	paths, err := findFiles(args)
	if err != nil {
		return err
	}
	if err := t.checkSingleFileFlags(o, paths); err != nil {
		return err
	}
	if o.events != stdin {
		err = checkOutput("--events", o.events, paths...)
	}
	err = cmp.Or(err, checkOutput("--junit", o.junit, paths...), checkOutput("--pcap", o.pcap, paths...),
		checkOutput("--report", o.report, paths...))
	if err != nil {
		return err
	}
	// Check the output files first, so that the results of a long run are not lost.
	if err := cmp.Or(checkWritable("--junit", o.junit), checkWritable("--report", o.report)); err != nil {
		return err
	}
	if b, err = checkBackend(o.backend, b); err != nil {
		return err
	}
	outcomes := make([]*fileResult, len(paths))
	for i := range outcomes {
		outcomes[i] = &fileResult{done: make(chan struct{})}
	}
	started := time.Now()
	p := newProgress(t, len(paths))
	reportEachFile := o.backend == "kernel" || (inRealTime(o.backend) && !t.interactive)
	if len(paths) > 1 && reportEachFile {
		p.fileResults = t.err
	}
	work := make(chan int)
	var wg sync.WaitGroup
	for range min(max(o.jobs, 1), len(paths)) {
		wg.Go(func() {
			for i := range work {
				t.runFile(b, o, paths[i], outcomes[i], p, len(paths) == 1)
				close(outcomes[i].done)
			}
		})
	}
	go func() {
		for i := range paths {
			work <- i
		}
		close(work)
	}()
	stdout := p.clearBefore(t.out)
	stderr := p.clearBefore(t.err)
	for _, x := range outcomes {
		<-x.done
		if _, err := x.text.WriteTo(stdout); err != nil {
			return &exitError{exitInvalid, fmt.Errorf("writing results: %w", err)}
		}
		fmt.Fprint(stderr, x.note)
		for _, err := range []error{x.invalidErr, x.runErr} {
			if err != nil {
				fmt.Fprintln(stderr, err)
			}
		}
	}
	wg.Wait()
	p.clear()
	if slices.ContainsFunc(outcomes, func(x *fileResult) bool { return x.end.LacksKernelDatapath }) {
		fmt.Fprintf(t.err, "The backend %s has no kernel datapath, so it used the userspace datapath.\n", o.backend)
	}
	if o.junit != "" {
		if err := writeJUnit(o, paths, outcomes); err != nil {
			return &exitError{exitInvalid, err}
		}
	}
	if o.report != "" {
		if err := o.writeReport(paths, outcomes); err != nil {
			return err
		}
	}
	return t.summary(o, outcomes, time.Since(started))
}

// checkSingleFileFlags validates the flags --events, --agent-log and --pcap, each of which needs exactly one scenario
// file. It also rejects --agent-log and --pcap on a backend that does not support them. For --events on a backend
// without an event log, it only prints a warning.
func (t *terminal) checkSingleFileFlags(o *runOptions, paths []string) error {
	if o.events != "" && len(paths) != 1 {
		return invalidf("--events: want one scenario file, found %d", len(paths))
	}
	if o.events == stdin && o.json {
		return invalidf("--events: found - beside --json, allowed: the name of a file")
	}
	if o.events != "" && inRealTime(o.backend) {
		fmt.Fprintf(t.err, "--events: the backend %s has no event log, so %s will be empty\n", o.backend, o.events)
	}
	if o.agentLog && (len(paths) != 1 || inRealTime(o.backend)) {
		return invalidf("--agent-log: want one scenario file and the backend sim or ovsdummy, found %d and %s",
			len(paths), o.backend)
	}
	if o.pcap != "" && (len(paths) != 1 || o.backend != "sim") {
		return invalidf("--pcap: want one scenario file and the backend sim, found %d and %s", len(paths), o.backend)
	}
	return nil
}

const agentLogUsage = "print the agents' log to standard error, with node and virtual time"

// agentLog returns a callback for runner.Options.AgentLog that prints each log entry to w. It returns nil if enabled
// is false.
func agentLog(enabled bool, w io.Writer) func(sim.LogEntry) {
	if !enabled {
		return nil
	}
	return func(e sim.LogEntry) { fmt.Fprintln(w, e) }
}

// maxFailures is how many failures of a file are shown in full without -v.
const maxFailures = 10

// runFile runs the scenario file at path on backend b, and stores the result in x. If isOnlyFile is true, no other file
// is being run, and the output is printed directly. If it is false, the output is buffered in x.text.
func (t *terminal) runFile(b backend, o *runOptions, path string, x *fileResult, p *progress, isOnlyFile bool) {
	var w io.Writer = &x.text
	if isOnlyFile {
		w = p.clearBefore(t.out)
	}
	obs := &progressObserver{p: p}
	defer func() {
		// A panic is a bug in the simulator or the agent. Let the other files run, and report the seed that reproduces
		// it.
		if r := recover(); r != nil {
			x.runErr = fmt.Errorf("%s: panic with seed %d: %v\n%s", path, o.seed, r, debug.Stack())
		}
		if err := cmp.Or(x.invalidErr, x.runErr); o.json && err != nil && !obs.ended {
			(&report.JSON{W: w}).Broken(nameOf(path), err)
		}
	}()
	f, err := t.parse(path)
	if err != nil {
		x.invalidErr = err
		return
	}
	if o.backend == "sim" {
		x.note = replayNote(f, path)
	}
	text := &report.Text{W: w, Verbose: o.verbose, Color: t.color, OneOfMany: !isOnlyFile}
	if !o.verbose {
		text.Max = maxFailures
	}
	obs.Observer = text
	if o.json {
		obs.Observer = &report.JSON{W: w}
	}
	if o.junit != "" {
		obs.Observer = teeObserver{obs.Observer, &report.Text{W: &x.junitText, Max: maxFailures}}
	}
	opts := runner.Options{Seed: o.seed, Dirty: o.dirty, Datapath: o.datapath,
		AgentLog: agentLog(o.agentLog, p.clearBefore(t.err))}
	if o.report != "" {
		r := record.New(f, sourceOf(path))
		x.run, opts = r.Run, r.Watch(opts)
		obs.Observer = teeObserver{obs.Observer, r}
	}
	if o.events == stdin {
		opts.LogTo = w
	} else if o.events != "" {
		log, err := os.Create(o.events)
		if err != nil {
			x.invalidErr = err
			return
		}
		buffered := bufio.NewWriter(log)
		opts.LogTo = buffered
		defer func() {
			if err := errors.Join(buffered.Flush(), log.Close()); err != nil {
				x.invalidErr = fmt.Errorf("writing the event log: %w", err)
			}
		}()
	}
	if o.pcap != "" {
		end, err := startCapture(o.pcap, &opts)
		if err != nil {
			x.invalidErr = err
			return
		}
		defer func() { x.invalidErr = cmp.Or(x.invalidErr, end()) }()
	}
	if path == stdin {
		replayed := opts
		replayed.Backend = o.backend
		obs.replay = replayed.Replay("-") + " (with the same standard input)"
	}
	x.end, err = b.run(f, opts, obs)
	switch {
	case errors.Is(err, runner.ErrCall):
		x.invalidErr = invalidScenario(err)
	case err != nil:
		x.runErr = err
	}
}

// summary derives the exit status of towtank run from the results of all files. It returns an exitError, or nil for
// success. If there are several files and --json is not set, it also prints how many passed, failed and were skipped.
func (t *terminal) summary(o *runOptions, outcomes []*fileResult, wall time.Duration) error {
	var passed, failed, invalid, skipped, notes, skippedSteps int
	reasons := map[string]int{}
	for _, x := range outcomes {
		notes += len(x.end.Notes)
		skippedSteps += x.end.Skipped
		switch {
		case x.invalidErr != nil:
			invalid++
		case x.runErr != nil || x.end.Outcome == runner.Fail:
			failed++
		case x.end.Outcome == runner.Skip:
			skipped++
			reasons[skipReasonPrefix.ReplaceAllString(x.end.Why, "")]++
		default:
			passed++
		}
	}
	if len(outcomes) > 1 && !o.json {
		fmt.Fprintf(t.out, "%d files: %d passed, %d failed, %d skipped", len(outcomes), passed, failed, skipped)
		if invalid > 0 {
			fmt.Fprintf(t.out, ", %d invalid", invalid)
		}
		fmt.Fprintf(t.out, " (%s, seed %d, %s)\n", o.backend, o.seed, report.Short(wall))
		for _, why := range slices.Sorted(maps.Keys(reasons)) {
			fmt.Fprintf(t.out, "  %d skipped: %s\n", reasons[why], why)
		}
		if notes+skippedSteps > 0 {
			fmt.Fprintf(t.out, "  notes: %d, skipped steps: %d\n", notes, skippedSteps)
		}
	}
	switch {
	case invalid > 0:
		return &exitError{code: exitInvalid}
	case failed > 0:
		return &exitError{code: exitFailed}
	case passed == 0:
		return &exitError{code: exitUnavailable}
	}
	return nil
}
