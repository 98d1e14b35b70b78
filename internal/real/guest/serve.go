package guest

import (
	"encoding/gob"
	"errors"
	"io"
	"slices"
	"sync"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/sim/packet"
)

// request asks a guest to run a file. Both ends are the same program, so that none of these types is a promise.
type request struct {
	Name    string
	Text    []byte
	Numbers []int // of the lines, which the canonical text does not keep; see eachLine

	Seed                                    uint64
	StopAfter                               int
	Dirty, NoEnd, NoInvariants, CheckProbes bool
}

func newRequest(f *lang.File, o scenarios.Options) request {
	r := request{Name: f.Name, Text: f.Format(), Seed: o.Seed, StopAfter: o.StopAfter, Dirty: o.Dirty, NoEnd: o.NoEnd,
		NoInvariants: o.NoInvariants, CheckProbes: o.CheckProbes}
	eachLine(f.Lines, func(l *lang.Line) { r.Numbers = append(r.Numbers, l.Number) })
	return r
}

// eachLine visits the commands and loops.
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

// RunFunc runs a file as scenarios.Run does.
type RunFunc func(*lang.File, scenarios.Options, scenarios.Observer) (scenarios.End, error)

func (r request) run(run RunFunc, obs scenarios.Observer) (scenarios.End, error) {
	f, err := lang.Parse(r.Name, r.Text)
	if err != nil {
		return scenarios.End{File: r.Name, Backend: backendName, Outcome: scenarios.Fail}, err
	}
	eachLine(f.Lines, func(l *lang.Line) {
		l.Number = r.Numbers[0]
		r.Numbers = r.Numbers[1:]
	})
	return run(f, scenarios.Options{Seed: r.Seed, StopAfter: r.StopAfter, Dirty: r.Dirty, NoEnd: r.NoEnd,
		NoInvariants: r.NoInvariants, CheckProbes: r.CheckProbes}, obs)
}

// message is one call of an observer, or at last what the run returns.
type message struct {
	Kind        int
	Step        scenarios.Step
	Invariant   scenarios.Invariant
	End         scenarios.End
	EndErr, Err *wireError
}

// The kinds of result.
const (
	kindStep = iota
	kindStopped
	kindInvariant
	kindEnd
	kindReturn
)

func newEndMessage(kind int, e scenarios.End, err error) message {
	r := message{Kind: kind, End: e, EndErr: newWireError(e.Err), Err: newWireError(err)}
	r.End.Err = nil
	return r
}

func (r message) end() scenarios.End {
	r.End.Err = r.EndErr.asError()
	return r.End
}

// wireError is an error with what reports and exit statuses ask of it: whose fault it is, and its lines.
type wireError struct {
	Text       string
	Call, Tank bool
	Lines      []failedLine
}

type failedLine struct {
	File, Step, Text string
	Line             int
}

func newWireError(err error) *wireError {
	if err == nil {
		return nil
	}
	return &wireError{err.Error(), errors.Is(err, scenarios.ErrCall), errors.Is(err, scenarios.ErrTank), failedLines(err)}
}

func failedLines(err error) (out []failedLine) {
	switch e := err.(type) {
	case *scenarios.LineError:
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

// asError returns nil for no failure.
func (f *wireError) asError() error {
	if f == nil {
		return nil
	}
	return f
}

func (f *wireError) Error() string { return f.Text }

func (f *wireError) Is(target error) bool {
	return (f.Call && target == scenarios.ErrCall) || (f.Tank && target == scenarios.ErrTank)
}

func (f *wireError) Unwrap() (out []error) {
	for _, l := range f.Lines {
		out = append(out, &scenarios.LineError{File: l.File, Line: l.Line, Step: l.Step, Err: errors.New(l.Text)})
	}
	return out
}

// Serve is the guest's end of a Backend: it runs the files that come in, one by one, until the input ends.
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

// sender is an observer in the guest.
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

func (s *sender) Step(x scenarios.Step)           { s.send(message{Kind: kindStep, Step: x}) }
func (s *sender) Stopped(x scenarios.Step)        { s.send(message{Kind: kindStopped, Step: x}) }
func (s *sender) Invariant(x scenarios.Invariant) { s.send(message{Kind: kindInvariant, Invariant: x}) }
func (s *sender) End(e scenarios.End)             { s.send(newEndMessage(kindEnd, e, nil)) }

// Reports divide a trace into request and reply at this event.
func init() { gob.Register(packet.Delivered{}) }

// withoutEvents removes the typed events that reports do not need, because gob cannot encode all of them.
func withoutEvents(trace []scenarios.TraceLine) []scenarios.TraceLine {
	trace = slices.Clone(trace)
	for i := range trace {
		if _, needed := trace[i].Event.(packet.Delivered); !needed {
			trace[i].Event = nil
		}
	}
	return trace
}
