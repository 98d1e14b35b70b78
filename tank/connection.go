package tank

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/onsi/gomega/types"

	"towtank/scenarios"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
)

// Connection is one that can be made: each matcher, and each call of Try, makes it anew.
type Connection struct {
	k    *Tank
	text string
}

// Connection names a connection, and sends nothing. The words are those of the step probe: it is from NAMESPACE/POD,
// node/NODE or an external host, to the same or to svc/NAMESPACE/NAME, lb/…, nodeport/NODE/… or an address, with an
// optional :PORT/PROTOCOL. Options are such as "count=10" and "family=v6".
func (k *Tank) Connection(from, to string, options ...string) Connection {
	return Connection{k, strings.Join(append([]string{from, "->", to}, options...), " ")}
}

// String returns it as a probe has it.
func (c Connection) String() string { return c.text }

// GomegaString keeps Gomega from printing the whole tank.
func (c Connection) GomegaString() string { return c.text }

// Result is what a connection has experienced; with count, the last.
type Result struct {
	// Verdict is ok, drop or reject.
	Verdict string
	// Backends are all that have answered, each as NAMESPACE/POD:PORT, sorted.
	Backends []string
	// Source is the address that the receiver has seen.
	Source string
	// Why says why there was no answer, in Kubernetes' words.
	Why string
	// Verdicts counts all connections by their verdicts.
	Verdicts map[string]int
}

// Try makes the connection. Unlike a matcher, it sees only the endpoints that its connections happen to be sent to.
func (c Connection) Try() Result {
	c.k.t.Helper()
	s := c.k.must("probe " + c.text)
	return Result{
		Verdict: s.Got.Verdict, Verdicts: s.Got.Verdicts, Backends: slices.Sorted(maps.Keys(s.Got.Backends)),
		Source: s.Got.Source, Why: s.Why,
	}
}

// BeAnswered succeeds for a [Connection] that gets a reply.
func BeAnswered() types.GomegaMatcher { return Experience("ok") }

// BeAnsweredBy succeeds for a [Connection] that gets a reply of one of these, each as NAMESPACE/POD or with :PORT.
func BeAnsweredBy(backends ...string) types.GomegaMatcher {
	return Experience("ok backend=" + strings.Join(backends, "|"))
}

// ArriveFrom succeeds for a [Connection] that gets a reply, and whose receiver sees this source: an IP address, a Pod,
// node/NODE, egress/NAME.
func ArriveFrom(source string) types.GomegaMatcher { return Experience("ok source=" + source) }

// BeDropped succeeds for a [Connection] that gets no reply, as when a policy denies it.
func BeDropped() types.GomegaMatcher { return Experience("drop") }

// BeRejected succeeds for a [Connection] that is refused, as by a closed port or a Service without endpoints.
func BeRejected() types.GomegaMatcher { return Experience("reject") }

// Experience succeeds for a [Connection] that meets an expectation of the step probe: "ok via=n2 sticky".
//
// This matcher and those above try every endpoint that the connection can be sent to. If the endpoints differ, both To
// and NotTo fail.
func Experience(expectation string) types.GomegaMatcher { return &matcher{expect: expectation} }

type matcher struct {
	expect string
	last   done
	probe  lang.Step // with the expectation
}

func (m *matcher) Match(actual any) (bool, error) {
	c, is := actual.(Connection)
	if !is {
		return false, fmt.Errorf("found %T, want a tank.Connection", actual)
	}
	var err error
	if m.last, err = c.k.step("probe " + c.text + " expect " + m.expect); err != nil {
		return false, err
	}
	if m.last.Got.Cause.Unsent() { // that must not pass for a policy that works
		c.k.rewrite(m.last.at, nil)
		return false, fmt.Errorf("%s: no packet was sent: %s", c, cmp.Or(m.last.Why, m.last.Got.Note))
	}
	switch m.last.Outcome {
	case scenarios.Skip:
		c.k.t.Skipf("%s: %s", c, m.last.Detail) // the backend cannot make this connection
	case scenarios.Fail:
		if m.last.Partly { // neither the matcher nor its negation is true of all endpoints
			return false, errors.New(m.last.report)
		}
		// That may be what the test wants, or it may try again: the scenario expects it only if it is reported.
		m.probe = c.k.rewrite(m.last.at, nil)
		if m.last.Got.Verdict == "" { // nothing was sent, which must not pass for "not answered"
			return false, errors.New(m.last.report)
		}
		return false, nil
	}
	if m.last.report != "" {
		return false, errors.New(m.last.report)
	}
	return true, nil
}

// rewrite replaces a probe of the file, by itself without an expectation if to is nil, and returns what it was.
func (k *Tank) rewrite(at int, to lang.Step) lang.Step {
	k.lock.Lock()
	defer k.lock.Unlock()
	was := k.file.Lines[at].Step.(lang.Probe)
	if to == nil {
		bare := was
		bare.Expect = nil
		to = bare
	}
	k.file.Lines[at].Step = to
	return was
}

func (m *matcher) FailureMessage(actual any) string {
	actual.(Connection).k.rewrite(m.last.at, m.probe)
	return m.last.report
}

func (m *matcher) NegatedFailureMessage(actual any) string {
	c := actual.(Connection)
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n  want  not %s\n  got   %s\n", c, m.expect, m.last.Got)
	words := slices.DeleteFunc(strings.Fields(c.text), func(w string) bool {
		return strings.HasPrefix(w, "count=") || strings.HasPrefix(w, "as=")
	})
	if again, err := c.k.step("trace " + strings.Join(words, " ")); err == nil {
		if again.Why != "" {
			fmt.Fprintf(&b, "  %s\n", report.Sentence(again.Why))
		}
		report.Path{Drop: again.Got.Verdict == "drop", Mark: report.Mark(false)}.Write(&b, again.Trace)
	}
	return b.String()
}
