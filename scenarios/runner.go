package scenarios

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"towtank/internal/lib/escape"
	"towtank/internal/lib/private"
	"towtank/internal/scenarios/invariant"
	"towtank/scenarios/check"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/ovs"
)

// Options configures Run.
type Options struct {
	Seed uint64
	// LogTo, if set, receives the simulator's event log.
	LogTo io.Writer
	// AgentLog, if set, receives the log entries of the simulated agents and controller. It does not change the log
	// hash.
	AgentLog func(sim.LogEntry)
	// StopAfter, if positive, stops the run after that many steps, so that the caller can inspect the state. The
	// end-of-file checks are then skipped.
	StopAfter int
	// Dirty runs the file on nodes with leftovers of other software (see sim.Dirt), unless the file sets option
	// dirty=false.
	Dirty bool
	// Datapath is lang.Kernel or lang.Userspace. It applies only if the file does not set option datapath. If it is
	// empty, the backend uses its default, which is userspace in the simulator.
	Datapath string
	// NoEnd skips the cleanup and the checks at the end of the file.
	NoEnd bool
	// NoInvariants disables the invariants, which every run checks by default. They take a third of the run time, so
	// disable them when a user is waiting for the result and a complete run follows.
	NoInvariants bool
	// RestartAfterDeath, if positive, is the delay after which an agent restarts when an injected fault has killed it.
	RestartAfterDeath time.Duration
	// Backend is the name of the backend that runs the file; the default is "sim". NewSwitch creates the simulator's
	// switches; if it is nil, they use the OVS model.
	Backend   string
	NewSwitch func(node string, c ovs.Config) (sim.Switch, error)
	// Cannot, if set, returns the reason why the backend does not support a flow, or "" if it does. Steps with
	// unsupported flows are skipped.
	Cannot func(to lang.Address, f Flow) (reason string)
	// Unseen, if set, returns the reason why the backend skips a step that only observes state, or "" to run the step.
	// Setting it also means that the backend cannot see which nodes a packet passes, so via and reply-via are not
	// checked.
	Unseen func(lang.Step) (reason string)
	// CheckProbes compares the results of probes without an expectation with the reference model. It applies only if
	// nothing has changed since the last settle, because otherwise several results are correct.
	CheckProbes bool
	// Judge, if set, counts the observations of the invariants. Package fuzz sets it.
	Judge *invariant.Judge
	// Hook, if set, is called with the simulated world as soon as that world exists.
	Hook func(*sim.World)
	// Sent, if set, is called with the result and the trace of each new connection in the simulator, and of the packet
	// that fails a send or stream-stop step. It does not affect the run.
	Sent func(Sent)
	// Live, if set together with NoEnd, is called after the last step. The callback can use its argument to run more
	// steps and probes.
	Live func(*Live)
	// NewTank, if set, creates the backend to use instead of the simulator, for example real nodes. The fields that
	// configure the simulator are then ignored. The backend must call onViolation when it detects a violated invariant.
	// The Runner then reports the violation with the current step.
	NewTank func(o lang.Options, onViolation func([]check.Result)) (Tank, error)

	//lint:ignore U1000 private.Of uses it
	optionsPart
}

type optionsPart = private.Part[shrinkerOptions]

// shrinkerOptions are the Options with which package fuzz runs the candidates for a smaller scenario.
type shrinkerOptions struct {
	// AskModel sets failure.Reason.Opinion in each failed step.
	AskModel bool
	// SurviveInvalidSteps treats an invalid step as a failed one, so that one run finds all of them.
	SurviveInvalidSteps bool
	// ViolatedBy, if set, receives the connection that violates an invariant, just before the Observer receives the
	// violation.
	ViolatedBy func(lang.Probe)
}

// Runner runs one scenario file, step by step, on the simulator or on real nodes. It reports each step to an Observer.
// The run continues after a failed expectation, and stops at an invalid step.
type Runner struct {
	file          *lang.File
	opts          Options
	observer      Observer
	fileOpts      lang.Options
	prefixBackend string                 // backend name that line prefixes are matched against; may be lang.SimKernel
	tank          Tank                   // nil until the first step runs on this backend
	keep          bool                   // set by the keep step, which disables the cleanup at the end
	lastBackends  map[string]*backendRef // keyed by the name of a probe or connection
	conns         map[string]*trackedConn
	streamsByName map[string]*trackedStream
	// skipReasons maps the name of a skipped probe, connection or stream to the reason. Later steps that use the name
	// are skipped too.
	skipReasons map[string]string
	domains     domainState
	failed      int
	steps       int
	ended       bool
	line        int // line number of the current step
	// unsettled lists the changes since the last settle, oldest first.
	unsettled []apiChange
	// rejections holds the errors of changes that the API server rejected. The run continues after them, but ends with
	// an error.
	rejections []error
	// reported holds the invariant failures so far, so that a lasting failure is reported only once.
	reported map[reportedFailure]bool
}

// backendRef identifies the server that last answered a named probe or connection. Later steps refer to that server
// with backend/NAME and same-as=NAME.
type backendRef struct {
	backend string // namespace/name, node/N, or the name of an external host
	port    uint16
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
		lastBackends:  map[string]*backendRef{},
		conns:         map[string]*trackedConn{},
		streamsByName: map[string]*trackedStream{},
		skipReasons:   map[string]string{},
		reported:      map[reportedFailure]bool{},
	}
	datapath := cmp.Or(file.Options(r.prefixBackend).Datapath, opts.Datapath)
	if r.prefixBackend == "sim" && datapath == lang.Kernel {
		r.prefixBackend = lang.SimKernel
	}
	r.fileOpts = file.Options(r.prefixBackend)
	r.fileOpts.Datapath = datapath
	r.fileOpts.Dirty = r.fileOpts.Dirty || (opts.Dirty && !file.Sets("dirty"))
	replayFlags := ""
	if opts.Backend == "" {
		r.opts.Backend = "sim"
	} else if opts.Backend != "sim" {
		replayFlags = "--backend " + opts.Backend + " "
	}
	if opts.Dirty {
		replayFlags += "--dirty "
	}
	if opts.Datapath != "" {
		replayFlags += "--datapath " + opts.Datapath + " "
	}
	end := End{File: file.Name, Backend: r.opts.Backend, Seed: opts.Seed,
		Replay: fmt.Sprintf("towtank run %s--seed %d %s", replayFlags, opts.Seed, escape.Word(file.Name))}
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
	err := r.run()
	if r.tank != nil {
		report := r.tank.Report()
		end.Time = r.tank.Now()
		end.LogHash = report.LogHash
		end.FaultsUnused = report.FaultsUnused
	}
	end.Steps = r.steps
	end.Failed = r.failed
	end.Ended = r.ended
	end.Wall = time.Since(started)
	end.Outcome = Pass
	end.Err = err
	if r.failed > 0 || err != nil {
		end.Outcome = Fail
	}
	obs.End(end)
	if r.tank != nil && r.opts.Live != nil && r.opts.NoEnd {
		r.opts.Live(&Live{r})
	}
	var call invalidStepError
	if errors.As(err, &call) {
		return end, fmt.Errorf("%w: %w", ErrCall, err)
	}
	return end, err
}

func (r *Runner) run() error {
	list, err := r.file.Expand()
	if err != nil {
		return invalidStepError{err}
	}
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
		r.observer.Step(s)
		return nil
	}
	if r.opts.Unseen != nil {
		if why := r.opts.Unseen(in.Step); why != "" {
			s.skip(why)
			switch st := in.Step.(type) { // skip later steps that use this name too
			case lang.Probe:
				r.skipReasons[st.As] = why
			case lang.Open:
				r.skipReasons[st.Name] = why
			case lang.Stream:
				r.skipReasons[st.Name] = why
			}
			r.observer.Step(s)
			return nil
		}
	}
	r.steps++
	s.Outcome = Pass
	if r.tank != nil {
		r.tank.BeginStep(fmt.Sprint(in.Line.Number), s.Text)
	}
	err := r.do(in, &s)
	if r.tank != nil {
		s.Time = r.tank.Now()
		for _, p := range r.tank.Problems() {
			s.Outcome, s.Detail = Fail, strings.TrimSpace(s.Detail+"\n"+"in the model: "+p)
			s.ModelFailed = true
		}
		r.tank.Note(fmt.Sprint(in.Line.Number), string(s.Outcome)+" "+s.Got.String())
	}
	var skipped skippedError
	if errors.As(err, &skipped) {
		s.skip(skipped.why)
		err = nil
	}
	if s.Outcome == Fail && private.Of(&r.opts).AskModel {
		private.Of(&s).Reason.Opinion = r.opinionOf(in.Step)
	}
	var invalid invalidStepError
	if errors.As(err, &invalid) && r.tank != nil && private.Of(&r.opts).SurviveInvalidSteps {
		s.fail("%v", invalid)
		err = nil
	}
	var rejection rejectedError
	if errors.As(err, &rejection) {
		s.fail("%v", rejection)
		r.rejections = append(r.rejections, r.lineError(in, rejection))
		err = nil
	}
	if err != nil {
		r.failed++
		if o, ok := r.observer.(Stopped); ok {
			s.fail("%v", err)
			o.Stopped(s)
		}
		return err
	}
	if s.Outcome == Fail {
		r.failed++
	}
	r.observer.Step(s)
	if changesAPIObjects(in.Step) {
		r.unsettled = append(r.unsettled, apiChange{in.Line.Number, s.Time})
	}
	if _, ok := in.Step.(lang.Settle); ok {
		r.unsettled = nil
		if !r.opts.NoInvariants {
			r.checkInvariants()
		}
	}
	if _, ok := in.Step.(lang.Advance); ok {
		r.checkLiveness()
	}
	return nil
}

// fail marks the step as failed, and appends a line to its Detail.
func (s *Step) fail(format string, args ...any) {
	s.Outcome = Fail
	s.Detail = strings.TrimSpace(s.Detail + "\n" + fmt.Sprintf(format, args...))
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
	return nil
}

// do runs one step by calling the handler for the step's type. The handler records the result in s.
func (r *Runner) do(in *lang.Instance, s *Step) error {
	if err := r.ensureTank(); err != nil {
		return err
	}
	if tank, simulated := r.tank.(simulator); simulated && tank.checker != nil {
		defer tank.checker.AfterStep()
	}
	if proceed, err := r.lookUpTarget(in.Step, s); !proceed {
		return err
	}
	switch st := in.Step.(type) {
	case lang.DNS:
		return r.setDNSRecords(st, s)
	case lang.Lookup:
		return r.lookup(st, s)
	case lang.BackendList, lang.Option:
		return nil
	case lang.Keep:
		r.keep = true
		return nil
	case lang.Label, lang.Annotate, lang.Apply, lang.Delete, lang.Patch, lang.Namespace:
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
