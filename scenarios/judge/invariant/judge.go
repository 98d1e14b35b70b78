package invariant

import (
	"fmt"
	"strings"
	"sync"

	"towtank/sim"
	"towtank/sim/journey"
)

// Result is the outcome of one check. The checkers return a Result only for a failure.
type Result struct {
	ID     int    // the number of the invariant, 1 to 19
	Node   string // "" if the result is not specific to a node
	OK     bool
	Detail string
	// Want is the result that the reference model expects of a probe, in the syntax of a scenario.
	Want string
	// Flow is the connection that had the wrong result, or nil if the check was not about a connection.
	Flow *sim.Flow

	Symptom
}

// Symptom distinguishes violations of one invariant, without names and addresses. The shrinker compares it.
type Symptom struct {
	Rule *Rule
	// Fate is how the connection has ended. It is the zero value unless the violation is about a connection's result.
	Fate
}

// Fate describes how a connection has ended.
type Fate struct {
	Verdict sim.Verdict
	// Arrived is set if the request has reached a server.
	Arrived bool
	journey.Ending
}

// String returns the result as text: the number of the invariant, the node and the detail.
func (r Result) String() string {
	where := ""
	if r.Node != "" {
		where = " on " + r.Node
	}
	return fmt.Sprintf("invariant %d%s: %s", r.ID, where, r.Detail)
}

// Failure describes how an observation, such as a connection or a frame, violates a rule. Detail is the message, and
// Node names the affected node, if any. For a connection, Flow identifies the connection, and Want may hold the
// expected result in the syntax of a scenario.
type Failure struct {
	Node, Detail, Want string
	Flow               *sim.Flow
	// Model names the function of the reference model that computed the expectation, such as "reference.View.hinted".
	Model string
	// Cause, if set, suppresses duplicates: a Judge reports only the first failure with the same rule, node and Cause.
	Cause string
	// Fate is how the connection has ended, if that is the violation.
	Fate Fate
}

// Failf returns a Failure with a formatted Detail. node is "" if the failure is not specific to a node.
func Failf(node, format string, args ...any) *Failure {
	return &Failure{Node: node, Detail: fmt.Sprintf(format, args...)}
}

// Result converts the failure to a Result of the rule r. It appends the name of the rule to the detail, followed by
// f.Model if that is set.
func (f *Failure) Result(r *Rule) Result {
	detail := f.Detail + "\n  checked by " + r.Name
	if f.Model != "" {
		detail += "; the expectation is from " + f.Model
	}
	result := Result{ID: r.Number, Node: f.Node, Detail: detail, Want: f.Want, Flow: f.Flow}
	result.Symptom = Symptom{Rule: r, Fate: f.Fate}
	return result
}

// Judge counts the outcomes of all checks in one run of a scenario, and collects the failures. It is safe for
// concurrent use, and its zero value is ready.
type Judge struct {
	// Without lists the names of the exemptions that are disabled.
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

// Record counts the verdict v on one observation of the rule r. It stores a failure that no exemption accepts for the
// method Take to return, unless the failure duplicates an earlier one (see Failure.Cause).
func (j *Judge) Record(r *Rule, v Verdict) {
	var exemption *Exemption
	if v.findExemption != nil {
		exemption = v.findExemption(j.Without)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	switch count := j.countFor(r); {
	case exemption != nil:
		count.Exempt.add(exemption.Name, 1)
	case v.outcome == failed:
		j.fail(r, v.failure)
	case v.outcome == passed:
		count.Passed++
	case v.reason == "":
		j.fail(r, Failf("", "the check has returned neither a result nor a reason"))
	case v.outcome == passedForReason:
		count.PassedBecause.add(string(v.reason), 1)
	default:
		count.Unjudged.add(string(v.reason), 1)
	}
}

// fail counts and stores the failure f of the rule r. The caller must hold j.mu.
func (j *Judge) fail(r *Rule, f *Failure) {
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

// Take returns the failures collected since the last call, and clears them.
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

// maxListed is the maximum number of differences that one failure lists.
const maxListed = 5

// ListFailure returns a failure that consists of heading and the first maxListed lines. It returns nil if lines is
// empty.
func ListFailure(node, heading string, lines []string) *Failure {
	if len(lines) == 0 {
		return nil
	}
	if len(lines) > maxListed {
		lines = append(lines[:maxListed:maxListed], fmt.Sprintf("… and %d more", len(lines)-maxListed))
	}
	return Failf(node, "%s:\n  %s", heading, strings.Join(lines, "\n  "))
}
