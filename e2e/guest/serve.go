package guest

import (
	"encoding/gob"
	"errors"
	"io"
	"slices"
	"sync"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/packet"
)

// request is the message that makes a guest run one scenario file. The host and the guest run the same binary, so the
// types in this file need not stay compatible between releases.
type request struct {
	Name    string
	Text    []byte
	Numbers []int // the original line numbers in eachLine order, which the canonical Text loses

	Seed                                    uint64
	StopAfter                               int
	Dirty, NoEnd, NoInvariants, CheckProbes bool
}

func newRequest(f *lang.File, o runner.Options) request {
	r := request{Name: f.Name, Text: f.Format(), Seed: o.Seed, StopAfter: o.StopAfter, Dirty: o.Dirty, NoEnd: o.NoEnd,
		NoInvariants: o.NoInvariants, CheckProbes: o.CheckProbes}
	eachLine(f.Lines, func(l *lang.Line) { r.Numbers = append(r.Numbers, l.Number) })
	return r
}

// eachLine calls the function visit for each step and each loop of a scenario, in source order. It includes the lines
// inside loops.
func eachLine(lines []lang.Line, visit func(*lang.Line)) {
	for i := range lines {
		if l := &lines[i]; l.Step != nil {
			visit(l)
		} else if l.Loop != nil {
			visit(l)
			eachLine(l.Loop.Body, visit)
		}
	}
}

// RunFunc is a function that runs a scenario file, such as runner.Run.
type RunFunc func(*lang.File, runner.Options, runner.Observer) (runner.End, error)

// run runs the scenario file in the request r, using the given RunFunc, and reports progress to the observer obs. It
// first restores the file's original line numbers, which were lost when the host formatted the file.
func (r request) run(run RunFunc, obs runner.Observer) (runner.End, error) {
	f, err := lang.Parse(r.Name, r.Text)
	if err != nil {
		return runner.End{File: r.Name, Backend: backendName, Outcome: runner.Fail}, err
	}
	eachLine(f.Lines, func(l *lang.Line) {
		l.Number = r.Numbers[0]
		r.Numbers = r.Numbers[1:]
	})
	return run(f, runner.Options{Seed: r.Seed, StopAfter: r.StopAfter, Dirty: r.Dirty, NoEnd: r.NoEnd,
		NoInvariants: r.NoInvariants, CheckProbes: r.CheckProbes}, obs)
}

// message is sent from the guest to the host. It carries one call of a runner.Observer method or, as the last
// message of a run, the run's return values.
type message struct {
	Kind        int
	Step        runner.Step
	Invariant   runner.Invariant
	End         runner.End
	EndErr, Err *wireError
}

// The values of message.Kind. kindReturn marks the last message of a run, and the others name an observer method.
const (
	kindStep = iota
	kindStopped
	kindInvariant
	kindEnd
	kindReturn
)

// newEndMessage returns a message for the host that carries the scenario result e and the error err. The parameter kind
// is kindEnd or kindReturn. Because gob cannot encode arbitrary errors, err and e.Err are converted to wireErrors, and
// stored in the message's fields Err and EndErr.
func newEndMessage(kind int, e runner.End, err error) message {
	r := message{Kind: kind, End: e, EndErr: newWireError(e.Err), Err: newWireError(err)}
	r.End.Err = nil
	return r
}

// end returns the scenario result that the message carries. It restores the result's error, which is sent separately in
// r.EndErr.
func (r message) end() runner.End {
	r.End.Err = r.EndErr.asError()
	return r.End
}

// wireError is an error that gob can encode. It keeps the information that reports and exit statuses need: the text,
// whether the error is a runner.ErrCall or ErrTank, and the scenario lines that failed.
type wireError struct {
	Text       string
	Call, Tank bool
	Lines      []failedLine
}

// failedLine is a runner.LineError that gob can encode.
type failedLine struct {
	File, Step, Text string
	Line             int
}

func newWireError(err error) *wireError {
	if err == nil {
		return nil
	}
	return &wireError{
		Text:  err.Error(),
		Call:  errors.Is(err, runner.ErrCall),
		Tank:  errors.Is(err, runner.ErrTank),
		Lines: failedLines(err),
	}
}

// failedLines returns the LineErrors that err is or wraps.
func failedLines(err error) (out []failedLine) {
	switch e := err.(type) {
	case *runner.LineError:
		return []failedLine{{e.File, e.Step, e.Err.Error(), e.Line}}
	case interface{ Unwrap() error }:
		return failedLines(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, x := range e.Unwrap() {
			out = append(out, failedLines(x)...)
		}
	}
	return out
}

// asError returns f as an error. For a nil f it returns a nil interface value.
func (f *wireError) asError() error {
	if f == nil {
		return nil
	}
	return f
}

func (f *wireError) Error() string { return f.Text }

func (f *wireError) Is(target error) bool {
	return (f.Call && target == runner.ErrCall) || (f.Tank && target == runner.ErrTank)
}

func (f *wireError) Unwrap() (out []error) {
	for _, l := range f.Lines {
		out = append(out, &runner.LineError{File: l.File, Line: l.Line, Step: l.Step, Err: errors.New(l.Text)})
	}
	return out
}

// Serve runs inside a guest VM. It reads a Backend's requests from the reader, runs each scenario with the given
// RunFunc, and sends the results to the writer. It returns nil when the reader reaches EOF.
func Serve(in io.Reader, out io.Writer, run RunFunc) error {
	requests := gob.NewDecoder(in)
	to := &sender{out: gob.NewEncoder(out)}
	for to.err == nil {
		var r request
		if err := requests.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		end, err := r.run(run, to)
		to.send(newEndMessage(kindReturn, end, err))
	}
	return to.err
}

// sender is a runner.Observer that encodes each call as a message to the host.
type sender struct {
	mu  sync.Mutex
	out *gob.Encoder
	err error
}

func (s *sender) send(r message) {
	r.Step.Trace, r.Invariant.Trace = withoutEvents(r.Step.Trace), withoutEvents(r.Invariant.Trace)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err == nil {
		s.err = s.out.Encode(r)
	}
}

func (s *sender) Step(x runner.Step)           { s.send(message{Kind: kindStep, Step: x}) }
func (s *sender) Stopped(x runner.Step)        { s.send(message{Kind: kindStopped, Step: x}) }
func (s *sender) Invariant(x runner.Invariant) { s.send(message{Kind: kindInvariant, Invariant: x}) }
func (s *sender) End(e runner.End)             { s.send(newEndMessage(kindEnd, e, nil)) }

// init lets gob encode packet.Delivered events. Reports need them to split a packet trace into request and reply.
func init() { gob.Register(packet.Delivered{}) }

// withoutEvents returns a copy of a packet trace in which the Event field of each line is cleared, because gob cannot
// encode all event types. It keeps packet.Delivered events, which reports need.
func withoutEvents(trace []runner.TraceLine) []runner.TraceLine {
	trace = slices.Clone(trace)
	for i := range trace {
		if _, needed := trace[i].Event.(packet.Delivered); !needed {
			trace[i].Event = nil
		}
	}
	return trace
}
