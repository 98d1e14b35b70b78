package tank

import (
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/onsi/gomega/format"
	"github.com/onsi/gomega/types"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
)

// Within is like Gomega's Eventually, but uses the cluster's clock. It succeeds if matcher m succeeds before the time
// limit has passed. It tries m every 250 ms, like [Tank.AdvanceUntil]. The actual value is a [Connection], a [Socket],
// an [Address], or a function without arguments that returns one value.
//
//	Expect(k.Address("172.18.0.50")).To(k.Within(5*time.Second, tank.BeHeldBy("n3")))
func (k *Tank) Within(limit time.Duration, m types.GomegaMatcher) types.GomegaMatcher {
	return &timedMatcher{k: k, span: limit, inner: m, stopAt: true}
}

// Throughout is like Gomega's Consistently, but uses the cluster's clock. It succeeds if m keeps succeeding for the
// duration d. It takes the same values as [Tank.Within], and with [AutoSettle] it settles first. It tries m every 250
// ms, so use a [Stream] to find shorter outages.
func (k *Tank) Throughout(d time.Duration, m types.GomegaMatcher) types.GomegaMatcher {
	return &timedMatcher{k: k, span: d, inner: m}
}

// timedMatcher implements Within and Throughout: it retries an inner matcher while it advances the cluster's clock.
type timedMatcher struct {
	k      *Tank
	span   time.Duration
	inner  types.GomegaMatcher
	stopAt bool // the inner result that ends the wait: true for Within, false for Throughout

	last    any // the value of the last attempt
	elapsed time.Duration
}

// GomegaString returns the description that composite matchers, such as Or and HaveEach, print for m.
func (m *timedMatcher) GomegaString() string { return format.Object(m.inner, 0) }

func (m *timedMatcher) Match(actual any) (met bool, err error) {
	k := m.k
	k.t.Helper()
	if _, is := actual.(Stream); is {
		return false, errors.New("a matcher stops a Stream, so it cannot be repeated: call Advance, and then match")
	}
	if !isLive(actual) {
		return false, fmt.Errorf("a value of type %T cannot change while time passes: pass a function instead", actual)
	}
	if err := k.judgeMatch("a wait of "+m.span.String(), m.checkSpan()); err != nil {
		return false, err
	}
	if !m.stopAt {
		k.settleIfAuto()
	}
	attempts := 0
	began := k.now()
	k.AdvanceUntil(m.span, func() bool {
		k.t.Helper()
		m.elapsed = min(time.Duration(attempts)*pollInterval, m.span)
		attempts++
		first, violations := k.progress()
		m.last = valueOf(actual)
		met, err = m.inner.Match(m.last)
		met = met && err == nil
		if _, now := k.progress(); now != violations {
			met = false
			return true
		}
		if err != nil && m.stopAt && m.elapsed < m.span { // for example, only some endpoints reply so far
			k.dropExpectations(first)
		}
		// On real nodes, attempts take time too. Throughout must not demand more than its duration because of that.
		isOver := !m.stopAt && k.now()-began >= m.span
		return met == m.stopAt || isOver
	})
	if err != nil {
		err = fmt.Errorf("after %s: %w", m.elapsed, err)
	}
	return met, err
}

// checkSpan reports a duration that is too short to show anything, such as a number without a unit. A single attempt
// of Within is fair.
func (m *timedMatcher) checkSpan() subject.Check {
	if m.span >= time.Millisecond || (m.stopAt && m.span == 0) {
		return nil
	}
	return subject.TinyDuration.Textf("the matcher waits for only %s", m.span).Check()
}

// isLive reports whether matching the value actual can give a different result on each attempt. That is the case for a
// function, a Connection, a Socket and an Address.
func isLive(actual any) bool {
	switch actual.(type) {
	case Connection, Socket, Address:
		return true
	}
	return reflect.ValueOf(actual).Kind() == reflect.Func
}

// valueOf returns the value to match in one attempt. If the argument is a function with no parameters and one result,
// valueOf calls it and returns that result. Otherwise it returns the argument itself.
func valueOf(actual any) any {
	f := reflect.ValueOf(actual)
	if f.Kind() != reflect.Func || f.Type().NumIn() != 0 || f.Type().NumOut() != 1 {
		return actual
	}
	return f.Call(nil)[0].Interface()
}

func (m *timedMatcher) FailureMessage(any) string {
	return fmt.Sprintf("After %s: %s", m.elapsed, m.inner.FailureMessage(m.last))
}

func (m *timedMatcher) NegatedFailureMessage(any) string {
	return fmt.Sprintf("After %s: %s", m.elapsed, m.inner.NegatedFailureMessage(m.last))
}

// now returns the time since the cluster started.
func (k *Tank) now() time.Duration {
	k.lock.Lock()
	defer k.lock.Unlock()
	return k.live.Now()
}

// progress returns the number of recorded steps, and the number of steps that have violated an invariant.
func (k *Tank) progress() (steps, violations int) {
	k.lock.Lock()
	defer k.lock.Unlock()
	return len(k.file.Lines), k.violations
}

// dropExpectations removes the "expect" clauses from the probe and send steps in the test's recorded scenario, so that
// these steps do not fail in a replay. It starts at the step with the given index.
func (k *Tank) dropExpectations(from int) {
	k.lock.Lock()
	defer k.lock.Unlock()
	for i := range k.file.Lines[from:] {
		switch line := &k.file.Lines[from+i]; line.Step.(type) {
		case lang.Probe, lang.Send:
			line.Step, _ = splitExpectation(line.Step)
		}
	}
}
