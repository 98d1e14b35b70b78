// Package session is the tank behind the page: it runs a scenario, keeps it as it was after a step, and tries packets
// in it. A browser has it as WebAssembly in a worker, `towtank view` behind HTTP. Both speak Request and Response.
package session

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/record"
)

// Request is what the page asks for.
type Request struct {
	// Do is run, end, try, dump, paste, table or reach.
	Do string `json:"do"`
	// File is the name of the scenario, and Source its text; for paste and table that of the manifests.
	File   string `json:"file"`
	Source string `json:"source"`
	Seed   uint64 `json:"seed"`
	// Against is the text of earlier manifests, for table. The table's map then also has what is lost and gained.
	Against string `json:"against,omitempty"`
	// Step says after how many steps to look: try and dump. 0 is after all of them.
	Step int `json:"step"`
	// From and To are the ends of a packet, as a probe has them; Node is whose state to dump.
	From string `json:"from"`
	To   string `json:"to"`
	Node string `json:"node"`
}

// Response is the answer. One of the fields is set; for table also Text, the scenario that its probes are for.
type Response struct {
	Run    *record.Run    `json:"run,omitempty"`
	Packet *record.Packet `json:"packet,omitempty"`
	Text   string         `json:"text,omitempty"`
	Errors []record.Error `json:"errors,omitempty"`
	// Table says who reaches whom, as towtank try --json does: of manifests for table, of a scenario for reach.
	Table json.RawMessage `json:"table,omitempty"`
}

// Session is for one page, and one goroutine.
type Session struct {
	live *scenarios.Live
	// liveKey is what live is.
	liveKey runKey
	// canceler ends the run under way when nobody waits for it.
	canceler cancelWriter
}

// cancelWriter takes the event log of a run, and panics once its context is done: a tank has no other way out.
type cancelWriter struct{ ctx context.Context }

func (l *cancelWriter) Write(line []byte) (int, error) {
	if l.ctx != nil && l.ctx.Err() != nil {
		panic(l.ctx.Err())
	}
	return len(line), nil
}

type runKey struct {
	source string
	seed   uint64
	step   int
}

// JSON answers a request in JSON. A panic of the tank is an error with its text.
func (s *Session) JSON(request []byte) (response []byte) {
	return s.JSONContext(context.Background(), request)
}

// JSONContext is JSON, but a run ends with an error at its next event once the context is done.
func (s *Session) JSONContext(ctx context.Context, request []byte) (response []byte) {
	var r Response
	s.canceler.ctx = ctx
	defer func() {
		s.canceler.ctx = nil
		if p := recover(); p != nil {
			s.live = nil
			r = Response{Errors: []record.Error{{Text: fmt.Sprint("the tank failed: ", p)}}}
		}
		response, _ = json.Marshal(r) // it is made of plain data
	}()
	var q Request
	if err := json.Unmarshal(request, &q); err != nil {
		r.Errors = []record.Error{{Text: "the request: " + err.Error()}}
		return nil
	}
	r = s.Do(q)
	return nil
}

// Do answers a request.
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

// run runs a scenario. Without end the tank stays as it is after the last step; with it the record has results only.
func (s *Session) run(q Request, end bool) (*record.Run, error) {
	f, err := lang.Parse(q.File, []byte(q.Source))
	if err != nil {
		return nil, err
	}
	o := scenarios.Options{Seed: q.Seed, NoEnd: !end, NoInvariants: !end, LogTo: &s.canceler}
	if !end {
		o.Live = func(l *scenarios.Live) {
			s.live = l
			s.liveKey = runKey{q.Source, q.Seed, 0}
		}
	}
	rec := record.New(f, q.Source)
	if !end {
		o = rec.Watch(o)
	}
	_, err = scenarios.Run(f, o, rec)
	return rec.Run, ignoreScenarioError(err)
}

// ignoreScenarioError leaves out what the record says itself.
func ignoreScenarioError(err error) error {
	if errors.Is(err, scenarios.ErrCall) {
		return nil
	}
	return err
}

// runUntilStep brings the tank to where it was after a step.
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
	_, err = scenarios.Run(f, scenarios.Options{
		Seed: q.Seed, NoEnd: true, NoInvariants: true, StopAfter: q.Step, LogTo: &s.canceler,
		Live: func(l *scenarios.Live) {
			s.live = l
			s.liveKey = key
		},
	}, nopObserver{})
	if s.live == nil {
		return cmp.Or(err, errNoCluster)
	}
	return nil
}

var errNoCluster = errors.New("there is no cluster yet: the scenario needs a line such as nodes n1 n2")

type nopObserver struct{}

func (nopObserver) Step(scenarios.Step)           {}
func (nopObserver) Invariant(scenarios.Invariant) {}
func (nopObserver) End(scenarios.End)             {}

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
