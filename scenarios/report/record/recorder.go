package record

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
	"towtank/sim"
	"towtank/sim/kube"
)

// Limits on the size of a record.
const (
	MaxEvents = 20_000
	// maxMoments is how many Moments a step may record before the minimum interval between them is quadrupled.
	maxMoments        = 24
	maxEventTextBytes = 400 // longer event texts are truncated
	maxGaps           = 100 // of one stream; a lossy link causes many
)

// Recorder is a runner.Observer that records a run of a scenario, and stores the result in Recorder.Run. If the run
// uses the options from Recorder.Watch, the Recorder also captures the event log, API writes and connections. Recording
// does not affect the run.
type Recorder struct {
	Run     *Run
	world   *sim.World
	tracker *changeTracker

	step             int
	changed          bool           // an event was logged since the last Moment
	changedAt        time.Duration  // the time of the latest such event
	lastMomentAt     time.Duration  // the time of the last Moment
	minInterval      time.Duration  // the minimum time between two Moments of this step
	moments          int            // Moments recorded in this step since minInterval was set
	packetIndexByKey map[string]int // this step's indexes into Run.Packets, by endpoints and outcome
}

// initialInterval is the minimum virtual time between two cluster snapshots (Moments) at the start of each scenario
// step. The interval grows if a step records many snapshots.
const initialInterval = time.Millisecond

// New returns a Recorder for one run of the scenario f. Pass the Recorder to the run as its observer. source is the
// scenario's original text. If source is empty, New formats f instead.
func New(f *lang.File, source string) *Recorder {
	return &Recorder{
		Run: &Run{
			Version: Version, File: f.Name, Source: cmp.Or(source, string(f.Format())), Backend: "sim", Steps: []Step{},
			Moments: []Moment{}, Events: []Event{},
			Packets: []Packet{}, Invariants: []Invariant{}, Errors: []Error{},
		},
		tracker: newChangeTracker(), packetIndexByKey: map[string]int{}, minInterval: initialInterval,
	}
}

// Watch returns a copy of the run options with hooks that pass API writes, the event log and connections to the
// Recorder. Without these hooks, the Recorder sees only the results of steps and invariants. An existing o.Hook and
// o.LogTo keep working, but o.Sent is replaced.
func (r *Recorder) Watch(o runner.Options) runner.Options {
	hook := o.Hook
	log := o.LogTo
	o.Hook = func(w *sim.World) {
		r.world = w
		w.Kube.AddObserver(r.tracker.onAPIWrite)
		if hook != nil {
			hook(w)
		}
	}
	o.LogTo = logWriter{r, log}
	o.Sent = r.recordConnection
	return o
}

// logWriter passes each line of the simulator's event log to the Recorder, and then to an optional second writer.
// Callers must pass exactly one line in each call of Write.
type logWriter struct {
	r    *Recorder
	next interface{ Write([]byte) (int, error) }
}

func (l logWriter) Write(line []byte) (int, error) {
	l.r.handleLogLine(line)
	if l.next != nil {
		return l.next.Write(line)
	}
	return len(line), nil
}

// handleLogLine records one line of the event log, which has the form NANOSECONDS KIND WHO WHAT.
func (r *Recorder) handleLogLine(line []byte) {
	stamp, rest, _ := bytes.Cut(line, []byte(" "))
	kind, rest, _ := bytes.Cut(rest, []byte(" "))
	ns, err := strconv.ParseInt(string(stamp), 10, 64)
	if err != nil {
		return
	}
	now := time.Duration(ns)
	switch string(kind) {
	case "event":
		// The simulator is between two events, so the state is consistent and can be recorded.
		if r.changed && now > r.changedAt && r.changedAt-r.lastMomentAt >= r.minInterval {
			r.recordMoment(r.changedAt)
		}
		return
	case "step", "packet", "invariant":
		return
	}
	r.changed = true
	r.changedAt = now
	if len(r.Run.Events) >= MaxEvents {
		r.Run.EventsLeftOut++
		return
	}
	who, what, _ := strings.Cut(strings.TrimSuffix(string(rest), "\n"), " ")
	r.Run.Events = append(r.Run.Events, Event{Step: r.step, Time: ns, Kind: string(kind), Who: who,
		Text: shorten(what)})
}

func shorten(s string) string {
	if len(s) <= maxEventTextBytes {
		return s
	}
	return strings.ToValidUTF8(s[:maxEventTextBytes], "") + "…"
}

// recordMoment appends a snapshot (Moment) of the cluster's changes to the record, at the given virtual time. It
// appends nothing if the cluster has not changed since the previous snapshot.
func (r *Recorder) recordMoment(at time.Duration) {
	r.changed = false
	if r.world == nil {
		return
	}
	set, gone := r.tracker.changes(r.world)
	if len(set)+len(gone) == 0 {
		return
	}
	r.lastMomentAt = at
	r.moments++
	if r.moments > maxMoments {
		r.minInterval = 4 * r.minInterval
		r.moments = 0
	}
	r.Run.Moments = append(r.Run.Moments, Moment{Step: r.step, Time: int64(at), Set: set, Gone: gone})
}

// Step implements runner.Observer. It records the step's result, and the state of the cluster after the step.
func (r *Recorder) Step(s runner.Step) {
	if i := s.Index; s.NoSubject != "" && i < len(r.Run.Steps) { // the end of the file has failed an earlier step
		r.Run.Steps[i].Result = s.Outcome
		r.Run.Steps[i].Why = s.Why
		return
	}
	r.Run.Steps = append(r.Run.Steps, Step{
		Line: s.Line, Index: s.Index, Iter: s.Iter, Text: s.Text, Time: int64(s.Time), Result: s.Outcome, Want: s.Want,
		Got: s.Got, Detail: s.Detail, Why: s.Why,
		Lost: [2]int64{int64(s.FirstLoss), int64(s.LastLoss)},
		Gaps: gapsOf(&s),
	})
	if s.Outcome == runner.Info && len(s.Trace) > 0 {
		from, to, _ := strings.Cut(strings.TrimPrefix(s.Text, "trace "), " -> ")
		to, _, _ = strings.Cut(to, " ")
		r.Run.Packets = append(r.Run.Packets, Packet{
			Step: r.step, From: from, To: to, Count: 1, Verdict: displayVerdict(s.Got.Verdict), Source: s.Got.Source,
			Via:      s.Got.Via,
			ReplyVia: s.Got.ReplyVia,
			Way:      hops(s.Trace), Reason: describeOutcome(s.Got.Verdict, firstBackend(s.Got.Backends), s.Why),
		})
	}
	r.recordMoment(s.Time)
	r.step++
	r.minInterval = initialInterval
	r.moments = 0
	clear(r.packetIndexByKey)
}

func gapsOf(s *runner.Step) (gaps []Gap) {
	all := s.Gaps
	for _, g := range all[:min(len(all), maxGaps)] {
		gaps = append(gaps, Gap{From: int64(g.From), To: int64(g.To), Open: !g.Ended, Why: g.Why})
	}
	return gaps
}

// Stopped implements runner.Observer. It receives a step that could not be run, and records it in the same way as any
// other step.
func (r *Recorder) Stopped(s runner.Step) { r.Step(s) }

// Invariant implements runner.Observer. It records only violations.
func (r *Recorder) Invariant(i runner.Invariant) {
	if !i.OK {
		r.Run.Invariants = append(r.Run.Invariants, Invariant{ID: i.ID, Title: report.InvariantTitles[i.ID],
			Node: i.Node, After: i.After, Detail: i.Detail})
	}
}

// End implements runner.Observer. It completes Run with the overall result.
func (r *Recorder) End(e runner.End) {
	run := r.Run
	run.Backend = e.Backend
	run.Seed = e.Seed
	run.Ended = e.Ended
	run.Result = e.Outcome
	run.LogHash = e.LogHash
	run.Time = int64(e.Time)
	run.Replay = e.Replay
	run.Why = e.Why
	run.FaultsUnused = e.FaultsUnused
	run.Notes = e.Notes
	// Leave out the end of the file, after the last step, where everything is deleted.
	run.Moments = slices.DeleteFunc(run.Moments, func(m Moment) bool { return m.Step >= len(run.Steps) })
	run.Events = slices.DeleteFunc(run.Events, func(v Event) bool { return v.Step >= len(run.Steps) })
	run.Errors = append(run.Errors, Errors(run.File, e.Err)...)
}

// recordConnection adds a connection to Run.Packets. If the current step already has a Packet with the same source,
// destination and outcome, it increments the Count of that Packet instead.
func (r *Recorder) recordConnection(s runner.Sent) {
	p := Try(s)
	p.Step = r.step
	key := fmt.Sprint(p.From, " ", p.To, " ", p.Verdict, " ", p.Backend, " ", p.Source, " ", p.Via, " ", p.Reason)
	if i, ok := r.packetIndexByKey[key]; ok {
		r.Run.Packets[i].Count++
		return
	}
	r.packetIndexByKey[key] = len(r.Run.Packets)
	r.Run.Packets = append(r.Run.Packets, p)
}

// Try converts the result of a test connection to a Packet. The Packet belongs to no scenario step, so its Step field
// is -1.
func Try(s runner.Sent) Packet {
	p := Packet{
		Step: -1, From: s.From, To: s.To, Count: 1, Verdict: displayVerdict(string(s.Result.Verdict)),
		Backend: s.Result.Backend,
		Via:     s.Result.Via, ReplyVia: s.Result.ReplyVia,
		Way: hops(s.Way), Reason: describeOutcome(string(s.Result.Verdict), s.Result.Backend, s.Why),
	}
	if s.Result.Source.IsValid() {
		p.Source = s.Result.Source.String()
	}
	return p
}

// displayVerdict returns the verdict that the web page shows for a connection. It replaces "unclosed", which means that
// a FIN was lost, with "drop", because the page shows the path of that FIN. Other verdicts are returned unchanged.
func displayVerdict(verdict string) string {
	if verdict == "unclosed" {
		return "drop"
	}
	return verdict
}

// describeOutcome returns a sentence about the outcome of a connection. It uses the given explanation or, if that is
// empty, a generic sentence for the verdict.
func describeOutcome(verdict, backend, explanation string) string {
	switch {
	case explanation != "":
		return report.Sentence(explanation)
	case verdict == "ok" && backend != "":
		return backend + " answered."
	case verdict == "ok":
		return "It was answered."
	case verdict == "reject":
		return "The connection was refused."
	}
	return "No answer came."
}

// firstBackend returns the alphabetically first key of backends without its port, or "" if there is none.
func firstBackend(backends map[string]int) string {
	for _, b := range slices.Sorted(maps.Keys(backends)) {
		return b[:strings.LastIndexByte(b, ':')]
	}
	return ""
}

func hops(lines []runner.TraceLine) []Hop {
	out := []Hop{}
	for i, leg := range report.Legs(lines) {
		for _, l := range leg {
			out = append(out, Hop{Leg: i, TraceLine: l})
		}
	}
	return out
}

// Errors splits an error from parsing or running a scenario file into one Error for each problem at a line. file is the
// scenario's file name. If err names no line, the result is a single Error with Line 0. If err is nil, the result is
// nil.
func Errors(file string, err error) []Error {
	if err == nil {
		return nil
	}
	var out []Error
	var walk func(err error, line int)
	walk = func(err error, line int) {
		var invalid *kube.InvalidError
		switch e := err.(type) {
		case lang.Error:
			out = append(out, Error{Line: e.Line, Text: e.Text})
		case *runner.LineError:
			if errors.As(e.Err, &invalid) && invalid.File != "" {
				walk(e.Err, e.Line)
				return
			}
			out = append(out, Error{Line: e.Line, Text: e.Err.Error()})
		case *kube.InvalidError:
			for _, p := range e.Problems {
				text := strings.TrimPrefix(strings.Join(slices.DeleteFunc([]string{e.Object, p.Field, p.Text},
					func(s string) bool { return s == "" }), ": "), ": ")
				out = append(out, Error{File: e.File, Line: p.Line, Text: text, At: line})
			}
		case interface{ Unwrap() error }:
			walk(e.Unwrap(), line)
		case interface{ Unwrap() []error }:
			for _, x := range e.Unwrap() {
				walk(x, line)
			}
		}
	}
	walk(err, 0)
	if len(out) == 0 {
		out = append(out, Error{Text: strings.TrimPrefix(err.Error(), file+": ")})
	}
	return out
}
