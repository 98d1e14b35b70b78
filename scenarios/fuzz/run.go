package fuzz

import (
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// Run is the result of one run of a scenario.
type Run struct {
	Seed     uint64
	Hash     string
	Steps    int
	Virtual  time.Duration
	Findings []Finding // in the order in which they were found
	Reached  []string  // the run's coverage, sorted; set only with RunOptions.Coverage
	// Wrong is set if the scenario cannot be run as it is written. WrongLines are the numbers of the invalid lines.
	Wrong      error
	WrongLines []int
	// Tally counts, for each invariant rule, how its observations were judged.
	Tally invariant.Tally
}

// RunOptions configures Do.
type RunOptions struct {
	Seed uint64
	// Until, if set, ends the run at the first finding for which it returns true.
	Until func(*Finding) bool
	// Stop, if positive, ends the run after that many steps.
	Stop int
	// Coverage enables recording the run's coverage in Run.Reached.
	Coverage bool
	// Observer, if set, also receives all results. Hook, if set, is called with the simulated world when it is created.
	Observer runner.Observer
	Hook     func(*sim.World)
	// With, if set, can modify the runner's options, for example to attach a recorder.
	With func(runner.Options) runner.Options
	// On is the backend that runs the scenario; nil means the simulator.
	On Backend
	// Without lists the invariant exemptions to turn off; see Config.Without.
	Without string
}

// Backend is a function that runs a scenario, with the signature of runner.Run.
type Backend func(*lang.File, runner.Options, runner.Observer) (runner.End, error)

// Do runs the scenario f and returns the result, which lists the failures that were found. It recovers from a panic,
// and reports the panic as such a failure.
func Do(f *lang.File, o RunOptions) (run *Run) {
	run = &Run{Seed: o.Seed}
	w := &findingCollector{run: run, next: o.Observer, until: o.Until}
	if o.Coverage {
		w.cover = newCoverage()
	}
	judge := &invariant.Judge{Without: invariant.SplitNames(o.Without)}
	defer func() {
		run.Tally = judge.Tally()
		if r := recover(); r != nil {
			if r != errStopRun {
				run.Findings = append(run.Findings, panicFinding(r, debug.Stack(), w))
			}
		}
		if w.cover != nil {
			run.Reached = w.cover.list()
		}
	}()
	opts := runner.Options{
		Seed: o.Seed, CheckProbes: true, StopAfter: o.Stop, NoEnd: o.Stop > 0, Judge: judge,
		Hook: func(world *sim.World) {
			w.world = world
			if w.cover != nil {
				w.cover.hook(world)
			}
			if o.Hook != nil {
				o.Hook(world)
			}
		},
	}
	if o.With != nil {
		opts = o.With(opts)
	}
	if opts.AskModel {
		opts.ViolatedBy = func(p lang.Probe) { w.connection = &p }
	}
	on := o.On
	if on == nil {
		on = runner.Run
	}
	end, err := on(f, opts, w)
	run.Hash = end.LogHash
	run.Steps = end.Steps
	run.Virtual = end.Time
	switch {
	case end.Outcome == runner.Skip:
		run.Wrong = fmt.Errorf("it cannot run there: %s", end.Why)
	case errors.Is(err, runner.ErrCall):
		run.Wrong, run.WrongLines = err, errorLines(err)
	case err != nil:
		run.Findings = append(run.Findings, Finding{What: "tank", About: normalizeDetail(err.Error()), Line: w.line,
			Detail: err.Error()})
	}
	return run
}

// errorLines returns the line numbers of the runner.LineError values that err wraps.
func errorLines(err error) []int {
	var out []int
	if at, ok := err.(*runner.LineError); ok {
		return append(out, at.Line)
	}
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return errorLines(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, x := range e.Unwrap() {
			if x != nil {
				out = append(out, errorLines(x)...)
			}
		}
	}
	return out
}

// errStopRun is the panic value that ends a run early, when RunOptions.Until returns true.
var errStopRun = errors.New("enough")

// findingCollector is a runner.Observer that records each failed step and each violated invariant as a Finding. It
// also forwards all results to the observer in its field next, if that is set.
type findingCollector struct {
	runner.Discard
	run   *Run
	next  runner.Observer
	world *sim.World
	cover *coverage
	until func(*Finding) bool
	line  int    // the line of the last step
	step  string // the text of the last step
	// connection is the connection that has caused the violation which the collector receives next, or nil.
	connection *lang.Probe
}

func (w *findingCollector) Step(s runner.Step) {
	w.line = s.Line
	w.step = s.Text
	w.run.Steps++
	if w.next != nil {
		w.next.Step(s)
	}
	if w.cover != nil {
		w.cover.step(w.world, s)
	}
	if s.Outcome == runner.Fail {
		w.record(stepFinding(s))
	}
}

func (w *findingCollector) Invariant(i runner.Invariant) {
	if w.next != nil {
		w.next.Invariant(i)
	}
	connection := w.connection
	w.connection = nil
	if !i.OK {
		w.record(Finding{
			What: fmt.Sprintf("invariant %d", i.ID), About: normalizeDetail(i.Detail), Node: i.Node, Line: i.After,
			Detail: i.Detail, Want: i.Want, isViolation: true, connection: connection,
			cause: cause{symptom: i.Symptom},
		})
	}
}

func (w *findingCollector) End(e runner.End) {
	if w.next != nil {
		w.next.End(e)
	}
}

// record appends the finding f to the run's result. If RunOptions.Until returns true for f, record ends the run by
// panicking with errStopRun.
func (w *findingCollector) record(f Finding) {
	w.run.Findings = append(w.run.Findings, f)
	if w.until != nil && w.until(&f) {
		if w.world != nil {
			w.run.Hash, w.run.Virtual = w.world.LogHash(), w.world.Now()
		}
		panic(errStopRun)
	}
}

// panicFinding converts the recovered value r to a Finding. The finding's key includes the panicking function, so equal
// messages from different functions are not grouped together.
func panicFinding(r any, stack []byte, w *findingCollector) Finding {
	return Finding{What: "panic", About: normalizeDetail(fmt.Sprint(r)) + " in " + panicOrigin(stack), Line: w.line + 1,
		Detail: fmt.Sprintf("%v\n%s", r, stack)}
}

// panicOrigin returns the name of the Towtank function that is closest to the panic in a stack trace, or "?" if there
// is none.
func panicOrigin(stack []byte) string {
	belowPanic := false
	for line := range strings.Lines(string(stack)) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "panic("):
			belowPanic = true
		case belowPanic && strings.HasPrefix(line, "towtank/") && !strings.Contains(line, ".go:"):
			name, _, _ := strings.Cut(line, "(0x")
			return strings.TrimSuffix(name, "(...)")
		}
	}
	return "?"
}
