package tank

import (
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/onsi/gomega/format"
	"github.com/onsi/gomega/types"

	"towtank/scenarios/lang"
)

// Within is Gomega's Eventually for the cluster's clock. It succeeds if a matcher succeeds before the limit has passed,
// and tries it as often as [Tank.AdvanceUntil] does. The actual value is a [Connection], a [Socket], an [Address], or a
// function without arguments that returns one value.
//
//	Expect(k.Address("172.18.0.50")).To(k.Within(5*time.Second, tank.BeHeldBy("n3")))
func (k *Tank) Within(limit time.Duration, m types.GomegaMatcher) types.GomegaMatcher {
	return &timedMatcher{k: k, span: limit, inner: m, stopAt: true}
}

// Throughout is Gomega's Consistently for the cluster's clock. It succeeds if a matcher keeps succeeding while that
// time passes. It takes the same values as [Tank.Within], and with [AutoSettle] it settles first. Use a [Stream] to
// find outages that are shorter than its interval.
func (k *Tank) Throughout(d time.Duration, m types.GomegaMatcher) types.GomegaMatcher {
	return &timedMatcher{k: k, span: d, inner: m}
}

// timedMatcher repeats a matcher while time passes.
type timedMatcher struct {
	k      *Tank
	span   time.Duration
	inner  types.GomegaMatcher
	stopAt bool // the result that ends the wait

	last    any // the value of the last attempt
	elapsed time.Duration
}

// GomegaString is what matchers such as Or and HaveEach print of this one.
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
	if !m.stopAt {
		k.settleIfAuto()
	}
	attempts := 0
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
		if err != nil && m.stopAt && m.elapsed < m.span { // such as a Service of which only some endpoints answer yet
			k.dropExpectations(first)
		}
		return met == m.stopAt
	})
	if err != nil {
		err = fmt.Errorf("after %s: %w", m.elapsed, err)
	}
	return met, err
}

// isLive reports whether a matcher looks at the cluster again each time that it gets the value.
func isLive(actual any) bool {
	switch actual.(type) {
	case Connection, Socket, Address:
		return true
	}
	return reflect.ValueOf(actual).Kind() == reflect.Func
}

// valueOf returns the result of a function that has no arguments and one result, and any other value as it is.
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

// progress returns the number of steps so far, and of those that have violated an invariant.
func (k *Tank) progress() (steps, violations int) {
	k.lock.Lock()
	defer k.lock.Unlock()
	return len(k.file.Lines), k.violations
}

// dropExpectations keeps the steps from an index on from failing in a replay.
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
