package fuzz

import (
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"towtank/internal/invariant"
	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// Run is the result of one run of a scenario.
type Run struct {
	Seed     uint64
	Hash     string
	Steps    int
	Virtual  time.Duration
	Findings []Finding // in the order in which they were found
	Reached  []string  // what the run has reached, sorted; only with RunOptions.Coverage
	// Wrong is set if the scenario cannot be run as it is written. WrongLines are the lines that are wrong.
	Wrong      error
	WrongLines []int
	// Tally says for each rule of the invariants what became of its observations.
	Tally invariant.Tally
}

// RunOptions says how a scenario is run.
type RunOptions struct {
	Seed uint64
	// Until, if set, ends the run at the first finding for which it is true.
	Until func(*Finding) bool
	// Stop, if positive, ends the run after that many steps.
	Stop int
	// Coverage records what the run reaches.
	Coverage bool
	// Observer, if set, gets all results as well; Hook, if set, gets the world.
	Observer scenarios.Observer
	Hook     func(*sim.World)
	// With, if set, can change the options of the run: a recorder needs that.
	With func(scenarios.Options) scenarios.Options
	// On runs the scenario; nil: the simulator.
	On Backend
	// Without is as in Config.
	Without string
}

// Backend runs a scenario.
type Backend func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)

// Do runs a scenario and returns what it has found. A panic is a finding, too.
func Do(f *lang.File, o RunOptions) (run *Run) {
	run = &Run{Seed: o.Seed}
	w := &findingCollector{run: run, next: o.Observer, until: o.Until}
	if o.Coverage {
		w.cover = newCoverage()
	}
	judge := &invariant.Judge{Without: invariant.Names(o.Without)}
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
	opts := scenarios.Options{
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
	on := o.On
	if on == nil {
		on = scenarios.Run
	}
	end, err := on(f, opts, w)
	run.Hash = end.LogHash
	run.Steps = end.Steps
	run.Virtual = end.Time
	switch {
	case end.Outcome == scenarios.Skip:
		run.Wrong = fmt.Errorf("it cannot run there: %s", end.Why)
	case errors.Is(err, scenarios.ErrCall):
		run.Wrong, run.WrongLines = err, errorLines(err)
	case err != nil:
		run.Findings = append(run.Findings, Finding{What: "tank", About: normalizeDetail(err.Error()), Line: w.line,
			Detail: err.Error()})
	}
	return run
}

// errorLines returns the lines that an error names.
func errorLines(err error) []int {
	var out []int
	if at, ok := err.(*scenarios.LineError); ok {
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

// errStopRun is the panic that ends a run early, when RunOptions.Until has its finding.
var errStopRun = errors.New("enough")

// findingCollector is the observer that collects findings.
type findingCollector struct {
	run   *Run
	next  scenarios.Observer
	world *sim.World
	cover *coverage
	until func(*Finding) bool
	line  int    // the line of the last step
	step  string // its text
}

func (w *findingCollector) Step(s scenarios.Step) {
	w.line = s.Line
	w.step = s.Text
	w.run.Steps++
	if w.next != nil {
		w.next.Step(s)
	}
	if w.cover != nil {
		w.cover.step(w.world, s)
	}
	if s.Outcome == scenarios.Fail {
		w.record(stepFinding(s))
	}
}

func (w *findingCollector) Invariant(i scenarios.Invariant) {
	if w.next != nil {
		w.next.Invariant(i)
	}
	if !i.OK {
		w.record(Finding{
			What: fmt.Sprintf("invariant %d", i.ID), About: normalizeDetail(i.Detail), Node: i.Node, Line: i.After,
			Detail: i.Detail, Want: i.Want,
		})
	}
}

func (w *findingCollector) End(e scenarios.End) {
	if w.next != nil {
		w.next.End(e)
	}
}

func (w *findingCollector) record(f Finding) {
	w.run.Findings = append(w.run.Findings, f)
	if w.until != nil && w.until(&f) {
		if w.world != nil {
			w.run.Hash, w.run.Virtual = w.world.LogHash(), w.world.Now()
		}
		panic(errStopRun)
	}
}

// panicFinding makes a finding of a panic. Panics with the same text from different functions are of different sorts.
func panicFinding(r any, stack []byte, w *findingCollector) Finding {
	return Finding{What: "panic", About: normalizeDetail(fmt.Sprint(r)) + " in " + panicOrigin(stack), Line: w.line + 1,
		Detail: fmt.Sprintf("%v\n%s", r, stack)}
}

// panicOrigin returns the innermost function of Towtank in the stack of a panic.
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
