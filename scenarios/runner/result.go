package runner

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"towtank/scenarios/judge/failure"
	"towtank/scenarios/judge/invariant"
	"towtank/sim"
	"towtank/sim/packet"
)

// Outcome classifies the result of a step or a file.
type Outcome string

// The outcomes that a step or a scenario file can have.
const (
	Pass Outcome = "pass"
	Fail Outcome = "fail"
	Info Outcome = "info" // the step has output, such as a trace, a dump or a note
	Skip Outcome = "skip" // the step does not run on this backend
)

// Step is the result of running one command of a scenario file.
type Step struct {
	File    string
	Line    int
	Index   int               // position among the steps after loops are unrolled, from 0
	Iter    map[string]string // values of the loop variables
	Text    string
	Time    time.Duration // virtual, since the start
	Outcome Outcome
	Want    map[string]string
	Got     Got
	Detail  string // the output of an info step, or why a step failed or was skipped
	Why     string // explains an unexpected result in terms of Kubernetes objects
	Trace   []TraceLine
	// ModelFailed is set if the step failed because a model in the simulator met a feature that it does not implement.
	ModelFailed bool
	// TimedOut is set if the step failed only because a reply or the end of some work did not come in time.
	TimedOut bool
	// Partly is set if only some of the step's connections failed, or only some of the endpoints that they can be sent
	// to.
	Partly bool
	// Resolved maps each reference of the step, such as owner/IP or backend/NAME, to the name that it stood for.
	Resolved map[string]string
	// NoSubject is set if the step failed because it checked or changed nothing. Its value is one of the reasons in
	// docs/reference/scenarios.md, such as "stream-never-arrived". Most such failures show only at the end of the file.
	// The Observer then receives the step a second time.
	NoSubject string

	failure.Details
}

// setReason records why the step had an unexpected result.
func (s *Step) setReason(why failure.Reason) {
	s.Why = why.Text
	s.Reason = why
}

// Got holds the values that a step observed. The --json flag prints it.
type Got struct {
	Verdict  string         `json:"verdict,omitempty"`
	Source   string         `json:"source,omitempty"`
	To       string         `json:"to,omitempty"`
	Backends map[string]int `json:"backends,omitempty"`
	Via      string         `json:"via,omitempty"`
	ReplyVia string         `json:"replyVia,omitempty"`
	Tunnel   string         `json:"tunnel,omitempty"` // set only if a step that expects tunnel= has failed
	HTTP     int            `json:"http,omitempty"`
	Sent     int            `json:"sent,omitempty"`
	Lost     int            `json:"lost,omitempty"`
	Outage   time.Duration  `json:"outage_ns,omitempty"` // the longest gap of a stream, if the step expects outage<=D
	Writes   map[string]int `json:"writes,omitempty"`
	Value    string         `json:"value,omitempty"` // observed value for expectations that are not about traffic
	Note     string         `json:"note,omitempty"`
	// Cause is the typed form of Note.
	Cause sim.Cause `json:"-"`
	// Verdicts counts the connections by their verdicts.
	Verdicts map[string]int `json:"-"`
}

// MarshalJSON implements json.Marshaler. If g.Sent is not zero, the output includes the field "lost" even if no packet
// was lost.
func (g Got) MarshalJSON() ([]byte, error) {
	type plain Got
	if g.Sent == 0 {
		return json.Marshal(plain(g))
	}
	return json.Marshal(struct {
		plain
		Lost int `json:"lost"`
	}{plain(g), g.Lost})
}

// String formats the observed values on one line.
func (g Got) String() string {
	var p []string
	add := func(k, v string) {
		if v != "" {
			p = append(p, k+"="+v)
		}
	}
	if g.Verdict != "" {
		p = append(p, g.Verdict)
	}
	add("source", g.Source)
	add("to", g.To)
	if len(g.Backends) > 0 {
		var b []string
		for _, k := range slices.Sorted(maps.Keys(g.Backends)) {
			b = append(b, fmt.Sprintf("%s×%d", k, g.Backends[k]))
		}
		add("backends", strings.Join(b, ","))
	}
	add("via", g.Via)
	add("reply-via", g.ReplyVia)
	add("tunnel", g.Tunnel)
	if g.HTTP != 0 {
		add("http", fmt.Sprint(g.HTTP))
	}
	if g.Sent > 0 {
		add("sent", fmt.Sprint(g.Sent))
		add("lost", fmt.Sprint(g.Lost))
	}
	if g.Outage > 0 {
		add("outage", formatGapTime(g.Outage))
	}
	for _, k := range slices.Sorted(maps.Keys(g.Writes)) {
		add(k, fmt.Sprint(g.Writes[k]))
	}
	add("value", g.Value)
	if g.Note != "" {
		p = append(p, "("+g.Note+")")
	}
	return strings.Join(p, " ")
}

// TraceLine is one line of a packet trace. It describes what happened to the packet at one place on its path.
type TraceLine struct {
	Node  string `json:"node"`
	Where string `json:"where"`
	Text  string `json:"text"`
	Owner string `json:"owner,omitempty"`
	Drop  bool   `json:"drop,omitempty"`
	// Event is the value from which Text was printed, or nil.
	Event packet.Event `json:"-"`
}

// String formats the line in aligned columns, for display.
func (t TraceLine) String() string {
	s := fmt.Sprintf("%-16s %-22s %s", t.Node, t.Where, t.Text)
	if t.Owner != "" {
		s += "  [" + t.Owner + "]"
	}
	if t.Drop {
		s += "  ✗"
	}
	return s
}

// Invariant is the result of checking one invariant on one node. An invariant is a rule that every scenario must
// satisfy without stating it.
type Invariant struct {
	ID     int
	Node   string
	After  int // line of the step after which it was checked
	OK     bool
	Detail string
	// Trace is the path of the packet that violated the invariant, if the check sent one.
	Trace []TraceLine
	// Want is the reference model's expectation for the failed probe, in scenario syntax. It is "" if no probe failed.
	Want string

	// Symptom tells this violation from others of the same invariant.
	Symptom invariant.Symptom
}

// End is the overall result of running one scenario file.
type End struct {
	File    string
	Backend string
	Seed    uint64
	Outcome Outcome
	Steps   int
	Failed  int
	Time    time.Duration // virtual
	Wall    time.Duration
	LogHash string
	// TimedOut is set if the file failed, and all its failures are steps with Step.TimedOut.
	TimedOut bool
	// Ended is set if the end of the file was reached and checked.
	Ended        bool
	FaultsUnused []string
	Replay       string
	// Why is the reason why the whole file was skipped.
	Why string
	// Err is the error that Run returns, without the ErrCall wrapper.
	Err error
	// Skipped counts the steps that did not run on this backend.
	Skipped int
	// Notes lists the lines that probably prove less than their author meant.
	Notes []Note
	// LacksKernelDatapath is set if the backend used the userspace datapath in place of the default.
	LacksKernelDatapath bool
}

// Note describes a likely mistake in a file that does not fail the run.
type Note struct {
	Line int    `json:"line"`
	Step string `json:"step"`
	// Reason identifies the kind of mistake, such as "same-by-luck". docs/reference/scenarios.md lists the values.
	Reason string `json:"reason"`
	// Text names the mistake and gives the remedy. It has no final full stop.
	Text string `json:"text"`
}

// Observer receives the results of a run as they occur.
type Observer interface {
	Step(Step)
	// Stopped receives a step whose error stops the run, in place of Step. Run returns that error too.
	Stopped(Step)
	Invariant(Invariant)
	End(End)
}

// Discard is an Observer that ignores all results. Embed it in an Observer that needs only some of them.
type Discard struct{}

// Step implements Observer.
func (Discard) Step(Step) {}

// Stopped implements Observer.
func (Discard) Stopped(Step) {}

// Invariant implements Observer.
func (Discard) Invariant(Invariant) {}

// End implements Observer.
func (Discard) End(End) {}
