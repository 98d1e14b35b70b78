package tank

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/onsi/gomega/types"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// BeAnswered succeeds if a [Connection] or [Socket] gets a reply.
func BeAnswered() types.GomegaMatcher { return &matcher{expect: "ok"} }

// BeAnsweredBy succeeds if a [Connection] or [Socket] gets a reply from one of the given backends. Write a Pod as
// NAMESPACE/NAME or NAMESPACE/NAME:PORT.
//
// Given a [Stream], the matcher stops it, and succeeds if every connection got such a reply.
func BeAnsweredBy(backends ...string) types.GomegaMatcher {
	field := "backend=" + strings.Join(backends, "|")
	return &matcher{expect: "ok " + field, streamExpect: "lost=0 " + field}
}

// BeSpreadOver succeeds if each of the given backends replies to a [Connection] at least once, and no other backend
// does. Give the Connection an option such as "count=30", so that it can reach them all.
func BeSpreadOver(backends ...string) types.GomegaMatcher {
	return &matcher{expect: "ok backends=" + strings.Join(backends, ",")}
}

// ArriveFrom succeeds if a [Connection] or [Socket] gets a reply, and the server sees the given source address. The
// source is an IP address, a Pod (NAMESPACE/NAME), a node (node/NAME) or an Egress (egress/NAME).
//
// Given a [Stream], the matcher stops it, and succeeds if this is true of every connection.
func ArriveFrom(source string) types.GomegaMatcher {
	return &matcher{expect: "ok source=" + source, streamExpect: "lost=0 source=" + source}
}

// BeDenied succeeds if a [Connection] gets no reply, and a network policy denies it at every endpoint.
func BeDenied() types.GomegaMatcher { return &matcher{expect: denied} }

const denied = "denied"

// BeDropped succeeds if a [Connection] or [Socket] gets no reply, for any reason. To test a network policy, use
// [BeDenied].
func BeDropped() types.GomegaMatcher { return &matcher{expect: "drop"} }

// BeRejected succeeds if a [Connection] or [Socket] is refused, for example by a closed port or a Service without
// endpoints.
func BeRejected() types.GomegaMatcher { return &matcher{expect: "reject"} }

// Experience succeeds if a [Connection] meets an expectation of the scenario command probe, such as "ok via=n2 sticky".
// For a [Socket], it takes an expectation of the command send.
//
// It also accepts a target address that nothing in the cluster has ever had. The other matchers treat an unanswered
// connection to such an address as a mistake, unless a policy denies the connection.
func Experience(expectation string) types.GomegaMatcher {
	return &matcher{expect: expectation, anyAddress: true}
}

// matcher checks a Connection or Socket by running a probe or send step with an expectation of the scenario language.
type matcher struct {
	expect       string
	streamExpect string // the expectation for a Stream; empty if Streams are not supported
	anyAddress   bool   // accept a target address that has never existed

	k     *Tank
	probe resolvedProbe
	last  stepResult
	step  lang.Step // the last step, including its expectation
}

// GomegaString returns the description that composite matchers, such as Or and HaveEach, print for m.
func (m *matcher) GomegaString() string { return m.expect }

func (m *matcher) Match(actual any) (bool, error) {
	switch a := actual.(type) {
	case Connection:
		a.k.t.Helper()
		a.k.settleOrWarn()
		d, err := a.resolve()
		if err != nil {
			return false, err
		}
		m.k = a.k
		m.probe = d
		return m.send(d.String())
	case Socket:
		if m.expect != denied { // policies do not apply to open connections
			a.conn.k.t.Helper()
			a.conn.k.settleOrWarn()
			m.k = a.conn.k
			m.probe = a.probe
			return m.send("send " + a.name)
		}
	case Stream:
		if m.streamExpect != "" {
			return (&streamMatcher{expect: m.streamExpect, strict: true}).Match(a)
		}
	}
	return false, fmt.Errorf("found %T, want a tank.Connection", actual)
}

// send runs line, a probe or send command of the scenario language, with the matcher's expectation appended. It reports
// whether the expectation was met. If the result is inconclusive, it returns an error, which fails both To and NotTo.
func (m *matcher) send(line string) (bool, error) {
	m.k.t.Helper()
	var err error
	if m.last, err = m.k.runStep(line + " expect " + m.expect); err != nil {
		return false, err
	}
	if m.last.Outcome == runner.Skip {
		m.k.t.Skipf("%s: %s", m.probe.args(), m.last.Detail) // the backend cannot make this connection
	}
	m.step = m.k.stepAt(m.last.index)
	bare, expect := splitExpectation(m.step)
	met := m.last.Outcome != runner.Fail
	var accepted []subject.Reason
	if m.anyAddress {
		accepted = append(accepted, subject.UnknownAddress)
	}
	noSubject := m.k.judgeStep(accepted...)
	if m.last.violated || m.last.Partly { // with Partly, the endpoints disagree, so neither To nor NotTo may pass
		return false, errors.New(m.last.report)
	}
	if !met {
		// The test may use NotTo or retry, so record the step without its expectation. FailureMessage restores the
		// expectation if the mismatch fails the test.
		m.k.replaceStep(m.last.index, bare)
	}
	if m.last.Got.Verdict == "" { // nothing was sent, which must not count as "no reply"
		return false, errors.New(m.last.report)
	}
	err = cmp.Or(m.checkConclusive(), noSubject)
	if err == nil {
		err = m.k.judgeMatch(m.step.String(), m.checkNegation(expect, met))
	}
	if err != nil {
		m.k.replaceStep(m.last.index, m.step) // the error fails the test, so a replay must fail too
		return false, fmt.Errorf("%s: %w", m.probe.args(), err)
	}
	return met, nil
}

// checkNegation reports a negated matcher that passes only because nothing arrived. It then says nothing about the
// policy, the source or the backend that the expectation e names.
func (m *matcher) checkNegation(e *lang.Expect, met bool) subject.Check {
	hasDetails := e.Denied || (e.Want() == lang.OK && m.expect != string(lang.OK))
	hasArrived := m.last.Got.Source != "" || m.last.Got.Verdict == string(lang.OK)
	if met || !hasDetails || hasArrived || !isNegated() {
		return nil
	}
	return subject.NegatedInVain.Textf(`nothing arrived, so the negation of %q proves nothing`, m.expect).Check()
}

// checkConclusive returns an error if the matcher's last result proves nothing. That is so in these cases:
//   - A policy of another network plugin may apply.
//   - The connection failed, and the test did not say which of the target's several ports to use.
//   - The connection failed, and needs kube-proxy. This check is skipped if m.anyAddress is set.
func (m *matcher) checkConclusive() error {
	if err := m.k.checkForeignPolicies(m.probe.Probe); err != nil || m.last.Got.Verdict == string(lang.OK) {
		return err
	}
	if m.probe.ambiguousPort != nil || m.anyAddress {
		return m.probe.ambiguousPort
	}
	if err := m.k.checkServed(&m.last); err != nil {
		if m.expect != "reject" || m.last.Outcome == runner.Fail {
			return err
		}
		m.k.t.Logf("tank: %s: %v", m.probe.args(), err) // the test may be about exactly this refusal
	}
	if m.expect != "reject" {
		m.k.warnIfUnknownPort(m.probe.Probe)
	}
	return nil
}

// checkServed returns an error if the step's connections failed only because no kube-proxy runs. A test that sets
// proxyAll=false itself may be about exactly that failure, so it only gets a note in its log.
func (k *Tank) checkServed(s *stepResult) error {
	why := s.Step.Unserved
	if !why.Found() {
		return nil
	}
	if k.declinesProxyAll {
		k.t.Logf("tank: %s", why.Text)
		return nil
	}
	return errors.New(why.Text)
}

// splitExpectation splits a probe or send step into two parts: a copy of the step without its "expect" clause, and that
// clause.
func splitExpectation(step lang.Step) (bare lang.Step, e *lang.Expect) {
	if s, is := step.(lang.Send); is {
		e = s.Expect
		s.Expect = nil
		return s, e
	}
	p := step.(lang.Probe)
	e = p.Expect
	p.Expect = nil
	return p, e
}

func (k *Tank) stepAt(index int) lang.Step {
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.file.Lines[index].Step
}

// replaceStep replaces the step at index in the recorded scenario.
func (k *Tank) replaceStep(index int, step lang.Step) {
	k.lock.Lock()
	defer k.lock.Unlock()
	k.file.Lines[index].Step = step
}

func (m *matcher) FailureMessage(any) string {
	m.k.replaceStep(m.last.index, m.step)
	return m.k.failureOf(m.last)
}

func (m *matcher) NegatedFailureMessage(actual any) string {
	if s, is := actual.(Stream); is {
		return fmt.Sprintf("%s\n  want  not %s\n", s.text, m.streamExpect)
	}
	return m.explain("not "+m.expect, m.last.Got.String())
}

// explain builds a failure message from the wanted and the actual outcome. It is for cases in which the scenario step
// itself gave no failure report, such as a failed NotTo. Unless the matcher checked a Socket, explain traces a new
// connection and appends the packet's path.
func (m *matcher) explain(want, got string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n  want  %s\n  got   %s\n", m.probe.args(), want, got)
	if _, open := m.step.(lang.Send); open {
		return b.String()
	}
	trace := lang.Trace{From: m.probe.From, To: m.probe.To, Flow: m.probe.Flow}
	if traced, err := m.k.runStep(trace.String()); err == nil {
		if traced.Why != "" {
			fmt.Fprintf(&b, "  %s\n", report.Sentence(traced.Why))
		}
		report.Path{Drop: traced.Got.Verdict == "drop", Mark: report.Mark(false)}.Write(&b, traced.Trace)
	}
	return b.String()
}
