// Package session is the backend of the web page. It runs a scenario in the simulator, keeps the state after a chosen
// step, and sends test packets in that state. It runs as WebAssembly in a browser's worker, or behind HTTP in `towtank
// view`. Both exchange Request and Response as JSON. Start reading at Session.Do.
package session

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

// Request is a request from the web page.
type Request struct {
	// Do is the operation: run, end, try, dump, paste, table or reach.
	Do string `json:"do"`
	// File is the name of the scenario, and Source is its text. For paste and table, Source holds manifests instead.
	File   string `json:"file"`
	Source string `json:"source"`
	Seed   uint64 `json:"seed"`
	// Against holds earlier manifests to compare with, for table. The table's map then also shows lost and gained
	// connections.
	Against string `json:"against,omitempty"`
	// Step is the number of steps to run before a try or a dump; 0 means all steps.
	Step int `json:"step"`
	// From and To are the client and the target for try, written as in a probe step. Node is the node to dump.
	From string `json:"from"`
	To   string `json:"to"`
	Node string `json:"node"`
}

// Response is the result of a Request. Usually only one field is set. The operation "table" sets both Table and Text.
// Text is then a scenario in which the table's connections can be probed.
type Response struct {
	Run    *record.Run    `json:"run,omitempty"`
	Packet *record.Packet `json:"packet,omitempty"`
	Text   string         `json:"text,omitempty"`
	Errors []record.Error `json:"errors,omitempty"`
	// Table shows which clients reach which targets, in the format of towtank try --json. It describes manifests for
	// the operation table, and a scenario for reach.
	Table json.RawMessage `json:"table,omitempty"`
}

// Session serves the requests of one web page, and caches the latest simulated cluster between them. The zero value is
// ready to use. It is not safe for concurrent use.
type Session struct {
	live *runner.Live
	// liveKey identifies the run that live came from.
	liveKey runKey
	// canceler aborts the current run when its request is cancelled.
	canceler cancelWriter
}

// cancelWriter discards the event log of a run, and panics once its context is done. A panic is the only way to abort a
// simulation.
type cancelWriter struct{ ctx context.Context }

func (l *cancelWriter) Write(line []byte) (int, error) {
	if l.ctx != nil && l.ctx.Err() != nil {
		panic(l.ctx.Err())
	}
	return len(line), nil
}

// runKey identifies a cached state of the simulated cluster: by the scenario's text, the seed and the number of steps
// that have run. A step count of 0 means all steps.
type runKey struct {
	source string
	seed   uint64
	step   int
}

// JSON handles a JSON-encoded Request and returns the JSON-encoded Response. The Response has an error if the simulator
// panics, or if ctx is done, which stops the simulation at its next event. A table that compares two sets of manifests
// (Request.Against) cannot be cancelled.
func (s *Session) JSON(ctx context.Context, request []byte) (response []byte) {
	var r Response
	s.canceler.ctx = ctx
	defer func() {
		s.canceler.ctx = nil
		if p := recover(); p != nil {
			s.live = nil
			r = Response{Errors: []record.Error{{Text: fmt.Sprint("the tank failed: ", p)}}}
		}
		response, _ = json.Marshal(r) // a Response is plain data, so this cannot fail
	}()
	var q Request
	if err := json.Unmarshal(request, &q); err != nil {
		r.Errors = []record.Error{{Text: "the request: " + err.Error()}}
		return nil
	}
	r = s.Do(q)
	return nil
}

// Do performs the operation q.Do. It returns any errors in Response.Errors.
func (s *Session) Do(q Request) Response {
	var r Response
	var err error
	switch q.Do {
	case "run":
		r.Run, err = s.run(q, false)
	case "end":
		r.Run, err = s.run(q, true)
	case "try":
		r.Packet, err = s.try(q)
	case "dump":
		r.Text, err = s.dump(q)
	case "paste":
		var p *Pasted
		if p, err = FromManifests(lang.Manifest{Name: "manifests", Data: []byte(q.Source)}); err == nil {
			r.Text = p.Text
		}
	case "table":
		r.Text, r.Table, err = s.table(q)
	case "reach":
		r.Table, err = s.reach(q)
	default:
		err = fmt.Errorf("found do %q, allowed: run, end, try, dump, paste, table, reach", q.Do)
	}
	if err != nil {
		r.Errors = record.Errors(q.File, err)
	}
	return r
}

// run runs the scenario in the request, and returns the record of the run. If runToEnd is false, it records all
// details, and caches the cluster as it is after the last step. If runToEnd is true, it checks the invariants and
// performs the final teardown, but records only the results.
func (s *Session) run(q Request, runToEnd bool) (*record.Run, error) {
	f, err := lang.Parse(q.File, []byte(q.Source))
	if err != nil {
		return nil, err
	}
	o := runner.Options{Seed: q.Seed, NoEnd: !runToEnd, NoInvariants: !runToEnd, LogTo: &s.canceler}
	if !runToEnd {
		o.Live = func(l *runner.Live) {
			s.live = l
			s.liveKey = runKey{q.Source, q.Seed, 0}
		}
	}
	rec := record.New(f, q.Source)
	if !runToEnd {
		o = rec.Watch(o)
	}
	_, err = runner.Run(f, o, rec)
	return rec.Run, ignoreScenarioError(err)
}

// ignoreScenarioError filters the error from running a scenario. It returns nil for a mistake in the scenario itself,
// because the run's record already lists such mistakes. It returns any other error unchanged.
func ignoreScenarioError(err error) error {
	if errors.Is(err, runner.ErrCall) {
		return nil
	}
	return err
}

// runUntilStep sets s.live to the cluster after q.Step steps of the scenario. It reruns the scenario unless that state
// is cached.
func (s *Session) runUntilStep(q Request) error {
	key := runKey{q.Source, q.Seed, q.Step}
	if s.live != nil && s.liveKey == key {
		return nil
	}
	f, err := lang.Parse(q.File, []byte(q.Source))
	if err != nil {
		return err
	}
	s.live = nil
	_, err = runner.Run(f, runner.Options{
		Seed: q.Seed, NoEnd: true, NoInvariants: true, StopAfter: q.Step, LogTo: &s.canceler,
		Live: func(l *runner.Live) {
			s.live = l
			s.liveKey = key
		},
	}, runner.Discard{})
	if s.live == nil {
		return cmp.Or(err, errNoCluster)
	}
	return nil
}

var errNoCluster = errors.New("there is no cluster yet: the scenario needs a line such as nodes n1 n2")

func (s *Session) try(q Request) (*record.Packet, error) {
	step, err := lang.ParseStep("probe " + q.From + " -> " + q.To)
	if err != nil {
		return nil, err
	}
	if err := s.runUntilStep(q); err != nil {
		return nil, err
	}
	sent, err := s.live.Try(step.(lang.Probe))
	if err != nil {
		return nil, err
	}
	p := record.Try(sent)
	return &p, nil
}

func (s *Session) dump(q Request) (string, error) {
	if err := s.runUntilStep(q); err != nil {
		return "", err
	}
	return s.live.Dump(q.Node)
}
