package runner

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"towtank/lib/escape"
	"towtank/scenarios/lang"
)

// Runner runs one scenario file, step by step, on the simulator or on real nodes. It reports each step to an Observer.
// The run continues after a failed expectation, and stops at an invalid step.
type Runner struct {
	file          *lang.File
	opts          Options
	observer      Observer
	fileOpts      lang.Options
	prefixBackend string // backend name that line prefixes are matched against; may be lang.SimKernel
	tank          Tank   // nil until the first step runs on this backend
	keep          bool   // set by the keep step, which disables the cleanup at the end
	conns         map[string]*trackedConn
	streamsByName map[string]*trackedStream
	domains       domainState
	failed        int
	timedOut      int // number of failed steps with Step.TimedOut
	steps         int
	ended         bool
	line          int // line number of the current step
	// rejections holds the errors of changes that the API server rejected. The run continues after them, but ends with
	// an error.
	rejections []error
	// reported holds the invariant failures so far, so that a lasting failure is reported only once.
	reported map[reportedFailure]bool

	instances []lang.Instance // all steps of the file
	skipped   int             // number of skipped steps
	// checks and skippedChecks count the steps with an expectation that have run, and that were skipped.
	checks, skippedChecks int

	// The Runner runs the steps. It leaves names, comparisons and explanations to these three.
	resolver  *resolver
	matcher   *matcher
	explainer *explainer
	// subjects finds the steps that check or change nothing. It is nil if the run does not look for such steps.
	subjects *subjects
	notes    []Note
}

// invalidStepError marks an error as a mistake in the scenario. It stops the run, with exit status 2.
type invalidStepError struct{ err error }

func (e invalidStepError) Error() string { return e.err.Error() }

func (e invalidStepError) Unwrap() error { return e.err }

// rejectedError wraps the API server's error for a rejected change. The rest of the file still runs, like a script
// after a failed kubectl, but the exit status is 2.
type rejectedError struct{ err error }

func (e rejectedError) Error() string { return e.err.Error() }

func (e rejectedError) Unwrap() error { return e.err }

// skippedError means that a step is skipped, because the backend does not support it or because it depends on a skipped
// step.
type skippedError struct{ why string }

func (e skippedError) Error() string { return e.why }

// asInvalidStep marks err as a mistake in the scenario, by wrapping it in an invalidStepError. A nil error and a
// backend failure (ErrTank) are returned unchanged.
func asInvalidStep(err error) error {
	if err == nil || errors.Is(err, ErrTank) {
		return err
	}
	return invalidStepError{err}
}

// callErrorf formats an error for an invalid step. Run returns such an error wrapped in ErrCall.
func callErrorf(format string, args ...any) error {
	return invalidStepError{fmt.Errorf(format, args...)}
}

// LineError adds the file, line number and text of a step to the step's error.
type LineError struct {
	File string
	Line int
	Step string
	Err  error
}

func (e *LineError) Error() string {
	return fmt.Sprintf("%s:%d: %s: %v", e.File, e.Line, e.Step, e.Err)
}

func (e *LineError) Unwrap() error { return e.Err }

// ErrCall is wrapped by the error that Run returns if the scenario is invalid, or if the API server unexpectedly
// rejected one of its changes.
var ErrCall = errors.New("the scenario cannot be run as it is written")

// Run runs file, reports the results to obs, and returns the overall result. A failed expectation is not an error;
// check End.Outcome. If the scenario is invalid, the error wraps ErrCall. If the backend fails, Run returns the
// backend's error.
func Run(file *lang.File, opts Options, obs Observer) (End, error) {
	started := time.Now()
	r := &Runner{
		file:          file,
		opts:          opts,
		observer:      obs,
		prefixBackend: cmp.Or(opts.Backend, "sim"),
		conns:         map[string]*trackedConn{},
		streamsByName: map[string]*trackedStream{},
		reported:      map[reportedFailure]bool{},
	}
	r.opts.Backend = r.prefixBackend
	datapath := r.opts.datapathOf(file)
	if r.prefixBackend == "sim" && datapath == lang.Kernel {
		r.prefixBackend = lang.SimKernel
	}
	r.fileOpts = file.Options(r.prefixBackend)
	r.fileOpts.Datapath = datapath
	r.fileOpts.Dirty = r.fileOpts.Dirty || (opts.Dirty && !file.Sets("dirty"))
	r.resolver = newResolver(&r.domains)
	r.matcher = &matcher{resolver: r.resolver, opts: &r.opts}
	r.explainer = &explainer{resolver: r.resolver, opts: &r.opts, fileOpts: &r.fileOpts, domains: &r.domains}
	end := End{File: file.Name, Backend: r.opts.Backend, Seed: opts.Seed, Replay: opts.Replay(escape.Word(file.Name))}
	if d := opts.Datapath; d != "" && d != lang.Kernel && d != lang.Userspace {
		end.Outcome = Fail
		return end, fmt.Errorf("%w: datapath: found %q, allowed: %s, %s", ErrCall, d, lang.Kernel, lang.Userspace)
	}
	if !lang.HasDatapath(r.opts.Backend, datapath) {
		end.Why = fmt.Sprintf("for the %s datapath, which the backend %s does not have", datapath, r.opts.Backend)
	} else if !file.RunsOn(r.opts.Backend) {
		end.Why = "for " + strings.Join(file.Backends(), " and ") + " only"
	}
	if end.Why != "" {
		end.Outcome = Skip
		obs.End(end)
		return end, nil
	}
	end.LacksKernelDatapath = datapath == "" && r.opts.Backend != "cluster"
	err := r.run()
	if r.tank != nil {
		report := r.tank.Report()
		end.Time = r.tank.Now()
		end.LogHash = report.LogHash
		end.FaultsUnused = report.FaultsUnused
	}
	end.Steps = r.steps
	end.Skipped = r.skipped
	end.Notes = r.notes
	end.Failed = r.failed
	end.Ended = r.ended
	end.Wall = time.Since(started)
	end.Outcome = Pass
	end.Err = err
	if r.failed > 0 || err != nil {
		end.Outcome = Fail
		end.TimedOut = err == nil && r.timedOut == r.failed
	} else if r.hasSkippedAllChecks() {
		end.Outcome = Skip
		end.Why = "this backend skips every expectation of the file"
	}
	obs.End(end)
	if r.tank != nil && r.opts.Live != nil && r.opts.NoEnd {
		r.opts.Live(&Live{r})
	}
	if _, ok := errors.AsType[invalidStepError](err); ok {
		return end, fmt.Errorf("%w: %w", ErrCall, err)
	}
	return end, err
}

func (r *Runner) run() error {
	list, err := r.file.Expand()
	if err != nil {
		return invalidStepError{err}
	}
	r.instances = list
	for i := range list {
		in := &list[i]
		r.line = in.Line.Number
		if r.opts.StopAfter > 0 && r.steps >= r.opts.StopAfter {
			return nil
		}
		if err := r.runInstance(i, in); err != nil {
			return errors.Join(append(r.rejections, r.lineError(in, err))...)
		}
	}
	if r.tank != nil && !r.opts.NoEnd {
		r.stopStreams()
		r.judgeSubjects()
		if err := r.end(); err != nil {
			return err
		}
		r.ended = true
	}
	if len(r.rejections) > 0 {
		return invalidStepError{errors.Join(r.rejections...)}
	}
	return nil
}

// lineError wraps err in a LineError, which adds the file name, line number and text of the given step.
func (r *Runner) lineError(in *lang.Instance, err error) error {
	return &LineError{File: r.file.Name, Line: in.Line.Number, Step: in.Step.String(), Err: err}
}

// runInstance runs or skips one step of the scenario, and reports the result to the Observer. After a settle step, it
// also checks the invariants, unless they are disabled. It returns an error only if the run must stop.
func (r *Runner) runInstance(index int, in *lang.Instance) error {
	s := Step{File: r.file.Name, Line: in.Line.Number, Index: index, Text: in.Step.String()}
	for _, b := range in.Iter {
		if s.Iter == nil {
			s.Iter = map[string]string{}
		}
		s.Iter[b.Var] = b.Value
	}
	if !in.RunsOn(r.prefixBackend) {
		s.Outcome = Skip
		r.reportSkipped(in, s)
		return nil
	}
	if r.opts.Unseen != nil {
		if why := r.opts.Unseen(in.Step); why != "" {
			s.skip(why)
			switch st := in.Step.(type) { // skip later steps that use this name too
			case lang.Probe:
				r.resolver.skipReasons[st.As] = why
			case lang.Open:
				r.resolver.skipReasons[st.Name] = why
			case lang.Stream:
				r.resolver.skipReasons[st.Name] = why
			}
			r.reportSkipped(in, s)
			return nil
		}
	}
	r.steps++
	s.Outcome = Pass
	r.noteRetired(in)
	if lang.IsDeclaration(in.Step) { // it must not affect the event log
		r.observer.Step(s)
		return nil
	}
	var began time.Duration
	r.resolver.resolved = nil
	err := r.ensureTank()
	if err == nil {
		r.tank.BeginStep(fmt.Sprint(in.Line.Number), s.Text)
		began = r.tank.Now()
		err = r.do(in, &s)
	}
	s.Resolved = r.resolver.resolved
	r.resolver.resolved = nil
	if r.tank != nil {
		s.Time = r.tank.Now()
		for _, p := range r.tank.Problems() {
			s.fail("in the model: %s", p)
			s.ModelFailed = true
		}
		r.tank.Note(fmt.Sprint(in.Line.Number), string(s.Outcome)+" "+s.Got.String())
	}
	if skipped, ok := errors.AsType[skippedError](err); ok {
		s.skip(skipped.why)
		err = nil
	}
	if s.Outcome == Fail && r.opts.AskModel {
		s.Reason.Opinion = r.opinionOf(in.Step)
	}
	if invalid, ok := errors.AsType[invalidStepError](err); ok && r.tank != nil && r.opts.SurviveInvalidSteps {
		s.fail("%v", invalid)
		err = nil
	}
	if rejection, ok := errors.AsType[rejectedError](err); ok {
		s.fail("%v", rejection)
		r.rejections = append(r.rejections, r.lineError(in, rejection))
		err = nil
	}
	if err != nil {
		r.subjects.dropRound()
		r.failed++
		s.fail("%v", err)
		r.observer.Stopped(s)
		return err
	}
	if s.Outcome == Skip {
		r.reportSkipped(in, s)
		return nil
	}
	if hasExpectation(in.Step) {
		r.checks++
	}
	r.followNodes(in.Step)
	r.noteChangeInStreams(in.Step, &s, began)
	r.subjects.afterStep(in, &s, began)
	if s.Outcome == Fail {
		r.failed++
	}
	if s.TimedOut {
		r.timedOut++
	}
	r.observer.Step(s)
	if changesAPIObjects(in.Step) {
		r.explainer.unsettled = append(r.explainer.unsettled, apiChange{in.Line.Number, s.Time})
	}
	if _, ok := in.Step.(lang.Settle); ok {
		r.explainer.unsettled = nil
		if !r.opts.NoInvariants {
			r.checkInvariants()
		}
	}
	if _, ok := in.Step.(lang.Advance); ok {
		r.checkLiveness()
	}
	return nil
}

// noteRetired adds the notes of lang.RetiredNotes that the run does not have yet.
func (r *Runner) noteRetired(in *lang.Instance) {
	for _, text := range lang.RetiredNotes(in.Step) {
		if !slices.ContainsFunc(r.notes, func(n Note) bool { return n.Text == text }) {
			r.notes = append(r.notes, Note{Line: in.Line.Number, Step: in.Step.String(), Reason: "retired", Text: text})
		}
	}
}

// reportSkipped counts a step that does not run on this backend, and passes it to the Observer.
func (r *Runner) reportSkipped(in *lang.Instance, s Step) {
	if _, isOption := in.Step.(lang.Option); !isOption {
		r.skipped++
	}
	if hasExpectation(in.Step) {
		r.skippedChecks++
	}
	r.subjects.dropRound()
	r.observer.Step(s)
}

// hasSkippedAllChecks reports whether the whole file has run without any of its expectations.
func (r *Runner) hasSkippedAllChecks() bool {
	return !r.opts.NoEnd && r.opts.StopAfter == 0 && r.checks == 0 && r.skippedChecks > 0
}

// fail marks the step as failed, and appends a line to its Detail.
func (s *Step) fail(format string, args ...any) {
	s.Outcome = Fail
	s.TimedOut = false
	s.Detail = strings.TrimSpace(s.Detail + "\n" + fmt.Sprintf(format, args...))
}

// timeOut is like fail, for a failure that a stall of the machine can cause.
func (s *Step) timeOut(format string, args ...any) {
	hasOtherFailure := s.Outcome == Fail && !s.TimedOut
	s.fail(format, args...)
	s.TimedOut = !hasOtherFailure
}

// ensureTank creates the backend, unless it already exists.
func (r *Runner) ensureTank() error {
	if r.tank != nil {
		return nil
	}
	build := r.opts.NewTank
	if build == nil {
		build = r.newSimulator
	}
	t, err := build(r.fileOpts, r.reportInvariants)
	if err != nil {
		return asInvalidStep(err)
	}
	r.tank = t
	r.resolver.tank = t
	r.matcher.tank = t
	r.explainer.tank = t
	if r.opts.judgesSubjects() {
		r.followSubjects()
	}
	return nil
}

// do runs one step by calling the handler for the step's type. The handler records the result in s.
func (r *Runner) do(in *lang.Instance, s *Step) error {
	if tank, simulated := r.tank.(simulator); simulated && tank.checker != nil {
		defer tank.checker.AfterStep()
	}
	r.subjects.beforeStep(in.Step)
	if proceed, err := r.lookUpTarget(in.Step, s); !proceed {
		return err
	}
	switch st := in.Step.(type) {
	case lang.DNS:
		return r.setDNSRecords(st, s)
	case lang.Lookup:
		return r.lookup(st, s)
	case lang.Keep:
		r.keep = true
		return nil
	case lang.Label, lang.Annotate, lang.Apply, lang.Delete, lang.Patch, lang.Namespace, lang.NodeCordon,
		lang.NodeUncordon, lang.Restart:
		return r.runObjectStep(in, st, s)
	case lang.Pod, lang.PodDelete, lang.PodReady, lang.PodTerminate:
		return r.runPodStep(st, s)
	case lang.NodeDrain, lang.NodeShutdown, lang.NamespaceTerminate, lang.APIBackup:
		return r.runLifecycleStep(st, s)
	case lang.CNI:
		return r.runCNI(in, st, s)
	case lang.Settle, lang.Advance, lang.StepEvents:
		return r.runTimeStep(st, s)
	case lang.Probe:
		return r.probe(st, s)
	case lang.Open, lang.Close, lang.Send:
		return r.runConnectionStep(st, s)
	case lang.Stream, lang.StreamStop:
		return r.startOrStopStream(st, s)
	case lang.Forge:
		return r.forge(st, s)
	case lang.Inject:
		return r.inject(st, s)
	case lang.Endpoints:
		if len(st.Nodes) == 0 {
			for _, n := range r.tank.Nodes() {
				st.Nodes = append(st.Nodes, lang.NodeRef{Name: n.Name})
			}
		}
		return r.runOnTank(st, s)
	case lang.Host, lang.HostAddress:
		return r.runHostCommand(st, s)
	case lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectWrites, lang.ExpectClean, lang.ExpectObjects,
		lang.ExpectDump,
		lang.Trace, lang.Get, lang.Dump:
		return r.runInspectionStep(st, s)
	case lang.Observe, lang.ExpectRecords:
		return r.runRecordsStep(st, s)
	default:
		return r.runOnTank(st, s)
	}
}
