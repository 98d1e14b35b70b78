package report

import (
	"encoding/json"
	"fmt"
	"io"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// JSONVersion is the format version of the objects that the JSON observer writes. It increases only for a change that
// could mislead a consumer that ignores unknown keys.
const JSONVersion = 1

// JSON is a runner.Observer that writes one JSON object per line to W. The objects have the kinds "step",
// "invariant" and "end". If a file produces no "end" object, for example because it cannot be parsed, the caller can
// use Broken to write an object of kind "broken".
type JSON struct {
	W io.Writer
	// Err is the first error from writing to W.
	Err error

	file string // the file of the last step
}

type jsonStep struct {
	V      int                `json:"v"`
	Kind   string             `json:"kind"`
	File   string             `json:"file"`
	Line   int                `json:"line"`
	Index  int                `json:"index"`
	Iter   map[string]string  `json:"iter"`
	Text   string             `json:"text"`
	Time   int64              `json:"t_ns"` // virtual, since the start
	Result runner.Outcome     `json:"result"`
	Want   map[string]string  `json:"want"`
	Got    runner.Got         `json:"got"`
	Detail string             `json:"detail,omitempty"` // why it failed, or what an info step shows
	Why    string             `json:"why,omitempty"`    // why a packet had an unexpected outcome
	Trace  []runner.TraceLine `json:"trace"`
	// Resolved and NoSubject are as in runner.Step.
	Resolved  map[string]string `json:"resolved,omitempty"`
	NoSubject string            `json:"noSubject,omitempty"`
}

type jsonInvariant struct {
	V      int            `json:"v"`
	Kind   string         `json:"kind"`
	File   string         `json:"file"`
	ID     int            `json:"id"`
	Node   string         `json:"node"`
	After  int            `json:"after"` // line of the step before
	Result runner.Outcome `json:"result"`
	Detail string         `json:"detail"`
	// Trace is the path of the packet that violated the invariant.
	Trace []runner.TraceLine `json:"trace,omitempty"`
}

type jsonEnd struct {
	V            int            `json:"v"`
	Kind         string         `json:"kind"`
	File         string         `json:"file"`
	Backend      string         `json:"backend"`
	Seed         uint64         `json:"seed"`
	Result       runner.Outcome `json:"result"`
	Steps        int            `json:"steps"`
	Failed       int            `json:"failed"`
	Time         int64          `json:"t_ns"`
	WallMS       int64          `json:"wall_ms"`
	LogHash      string         `json:"logHash"`
	FaultsUnused []string       `json:"faultsUnused"`
	Replay       string         `json:"replay"`
	Why          string         `json:"why,omitempty"`    // why the file was skipped
	Errors       []jsonError    `json:"errors,omitempty"` // why the file could not be run to its end
	Skipped      int            `json:"skipped"`          // steps
	Notes        []runner.Note  `json:"notes"`
}

// jsonBroken is the final JSON object for a scenario file that could not be read, or on which the simulator failed. It
// takes the place of jsonEnd.
type jsonBroken struct {
	V      int         `json:"v"`
	Kind   string      `json:"kind"`
	File   string      `json:"file"`
	Result string      `json:"result"`
	Errors []jsonError `json:"errors"`
}

type jsonError struct {
	Line int    `json:"line,omitempty"` // 0 if the error belongs to no line
	Text string `json:"text"`
}

// errorsOf splits err into one jsonError for each scenario line that err refers to. If err refers to no line, the
// result is a single jsonError without a line number. If err is nil, the result is nil.
func errorsOf(err error) []jsonError {
	if err == nil {
		return nil
	}
	if out := errorsOfLines(err); len(out) > 0 {
		return out
	}
	return []jsonError{{Text: err.Error()}}
}

func errorsOfLines(err error) (out []jsonError) {
	switch e := err.(type) {
	case lang.Error:
		return []jsonError{{e.Line, e.Text}}
	case *runner.LineError:
		return []jsonError{{e.Line, fmt.Sprintf("%s: %v", e.Step, e.Err)}}
	case interface{ Unwrap() error }:
		return errorsOfLines(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, x := range e.Unwrap() {
			out = append(out, errorsOfLines(x)...)
		}
	}
	return out
}

func (j *JSON) write(v any) {
	enc := json.NewEncoder(j.W)
	enc.SetEscapeHTML(false) // -> stays readable
	if err := enc.Encode(v); j.Err == nil {
		j.Err = err
	}
}

// Step implements runner.Observer. It writes an object of kind "step".
func (j *JSON) Step(s runner.Step) {
	j.file = s.File
	v := jsonStep{
		V: JSONVersion, Kind: "step", File: s.File, Line: s.Line, Index: s.Index, Iter: s.Iter, Text: s.Text,
		Time:   int64(s.Time),
		Result: s.Outcome, Want: s.Want, Got: s.Got, Detail: s.Detail, Why: s.Why, Trace: s.Trace,
		Resolved: s.Resolved, NoSubject: s.NoSubject,
	}
	if v.Iter == nil {
		v.Iter = map[string]string{}
	}
	if v.Want == nil {
		v.Want = map[string]string{}
	}
	if v.Trace == nil {
		v.Trace = []runner.TraceLine{}
	}
	j.write(v)
}

// Stopped implements runner.Observer. It receives a step that could not be run, and writes an ordinary object of kind
// "step", with the reason in "detail".
func (j *JSON) Stopped(s runner.Step) { j.Step(s) }

// Broken writes an object of kind "broken". The object reports that the given scenario file has no result, and gives
// err as the cause.
func (j *JSON) Broken(file string, err error) {
	j.write(jsonBroken{V: JSONVersion, Kind: "broken", File: file, Result: "broken", Errors: errorsOf(err)})
}

// Invariant implements runner.Observer. It writes an object of kind "invariant", whether the check passed or failed.
func (j *JSON) Invariant(i runner.Invariant) {
	v := jsonInvariant{V: JSONVersion, Kind: "invariant", File: j.file, ID: i.ID, Node: i.Node, After: i.After,
		Result: runner.Pass, Detail: i.Detail, Trace: i.Trace}
	if !i.OK {
		v.Result = runner.Fail
	}
	j.write(v)
}

// End implements runner.Observer. It writes an object of kind "end".
func (j *JSON) End(e runner.End) {
	v := jsonEnd{
		V: JSONVersion, Kind: "end", File: e.File, Backend: e.Backend, Seed: e.Seed, Result: e.Outcome, Steps: e.Steps,
		Failed: e.Failed,
		Time:   int64(e.Time), WallMS: e.Wall.Milliseconds(), LogHash: e.LogHash, FaultsUnused: e.FaultsUnused,
		Replay: e.Replay, Why: e.Why, Errors: errorsOf(e.Err),
		Skipped: e.Skipped, Notes: append([]runner.Note{}, e.Notes...),
	}
	if v.FaultsUnused == nil {
		v.FaultsUnused = []string{}
	}
	j.write(v)
}
