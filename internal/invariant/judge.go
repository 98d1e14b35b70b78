package invariant

import (
	"fmt"
	"strings"
	"sync"

	"towtank/sim"
)

// Result is what became of one check. Only failures are returned.
type Result struct {
	ID     int    // of the invariant, 1 to 18
	Node   string // "" if it is about no single node
	OK     bool
	Detail string
	// Want is what the reference model expects of a probe, as a scenario writes it.
	Want string
	// Flow is the connection that did not fare as it should, nil if the check was not about one.
	Flow *sim.Flow
}

// String returns the result in one line.
func (r Result) String() string {
	where := ""
	if r.Node != "" {
		where = " on " + r.Node
	}
	return fmt.Sprintf("invariant %d%s: %s", r.ID, where, r.Detail)
}

// Failure is how an observation violates a rule.
type Failure struct {
	Node, Detail, Want string
	Flow               *sim.Flow
	// Model names the function of the reference model that has decided, as in "reference.View.hinted".
	Model string
	// Cause, if set, is equal for the failures of a rule and a node that are reported only once in a run.
	Cause string
}

// Failf returns a failure on a node, or on none for "".
func Failf(node, format string, args ...any) *Failure {
	return &Failure{Node: node, Detail: fmt.Sprintf(format, args...)}
}

// Result returns the failure of a rule as it is reported.
func (f *Failure) Result(r *Rule) Result {
	detail := f.Detail + "\n  checked by " + r.Name
	if f.Model != "" {
		detail += "; the expectation is from " + f.Model
	}
	return Result{ID: r.Number, Node: f.Node, Detail: detail, Want: f.Want, Flow: f.Flow}
}

// Reason says why an observation could not be judged.
type Reason string

// The reasons that several rules have.
const (
	// Unsettled means that a node which decides has a fault or unfinished work.
	Unsettled Reason = "unsettled"
	// NoExpectation means that the reference model says nothing about the connection.
	NoExpectation Reason = "no-expectation"
)

// Judge counts the observations of one run, and collects its failures. It is safe for concurrent use, and its zero
// value is ready.
type Judge struct {
	// Without names exemptions that are switched off.
	Without []string

	mu       sync.Mutex
	tally    Tally
	failures []Result
	reported map[reportedCause]bool
}

type reportedCause struct {
	rule        *Rule
	node, cause string
}

func (j *Judge) countFor(r *Rule) *Count {
	if j.tally == nil {
		j.tally = Tally{}
	}
	return j.tally.countFor(r.Name)
}

// Pass counts an observation that satisfies a rule.
func (j *Judge) Pass(r *Rule) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.countFor(r).Passed++
}

// Skip counts an observation that a rule cannot judge.
func (j *Judge) Skip(r *Rule, why Reason) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.countFor(r).Unjudged.add(string(why), 1)
}

func (j *Judge) countExempt(r *Rule, e *Exemption) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.countFor(r).Exempt.add(e.Name, 1)
}

// Decide counts an observation for a rule without exemptions. It has passed if f is nil.
func (j *Judge) Decide(r *Rule, f *Failure) {
	if f == nil {
		j.Pass(r)
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.countFor(r).Failed++
	if f.Cause != "" {
		key := reportedCause{r, f.Node, f.Cause}
		if j.reported[key] {
			return
		}
		if j.reported == nil {
			j.reported = map[reportedCause]bool{}
		}
		j.reported[key] = true
	}
	j.failures = append(j.failures, f.Result(r))
}

// Take returns the failures since the last call.
func (j *Judge) Take() []Result {
	j.mu.Lock()
	defer j.mu.Unlock()
	out := j.failures
	j.failures = nil
	return out
}

// Tally returns a copy of the counts so far.
func (j *Judge) Tally() Tally {
	j.mu.Lock()
	defer j.mu.Unlock()
	out := Tally{}
	out.Add(j.tally)
	return out
}

// maxListed is how many differences one failure names.
const maxListed = 5

// Listed returns a failure with a heading and the first of some lines, or nil if there are none.
func Listed(node, heading string, lines []string) *Failure {
	if len(lines) == 0 {
		return nil
	}
	if len(lines) > maxListed {
		lines = append(lines[:maxListed:maxListed], fmt.Sprintf("… and %d more", len(lines)-maxListed))
	}
	return Failf(node, "%s:\n  %s", heading, strings.Join(lines, "\n  "))
}
