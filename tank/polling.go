package tank

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
)

// StrictPolling fails the test if Gomega's Eventually or Consistently polls a simulated cluster that stands still.
// Without this option, the test only logs a hint. Use [Tank.Within] and [Tank.Throughout] instead of those functions.
//
// An assertion that uses this package's matchers fails as soon as the cluster is unchanged between two attempts. An
// assertion that reads through a client is treated more leniently, because a goroutine, such as your controller, may
// change the cluster meanwhile. It gets two checks:
//   - While the assertion runs, the test fails if the cluster does not change for more than 100 attempts.
//   - When the test ends, it fails if the assertion made several attempts, and the cluster did not change during them.
//
// Once a client has opened a watch, only the check at the end of the test remains, for all later assertions. That check
// then covers only reads of Towtank's custom resources, such as Egresses.
func StrictPolling() Option { return func(s *startConfig) { s.strictPolling = true } }

const pollingHint = "Eventually and Consistently wait in real time, while the simulated cluster stands still. " +
	"Write Expect(x).To(k.Within(limit, matcher)) or Expect(x).To(k.Throughout(duration, matcher))."

// pollingFunction is the name of the Gomega method that makes each attempt of Eventually and Consistently.
const pollingFunction = "github.com/onsi/gomega/internal.(*AsyncAssertion).match"

// maxIdleReads is how many times a client may poll an unchanged cluster under StrictPolling. With Gomega's default
// interval, this takes one second.
const maxIdleReads = 100

// pollTracker detects Eventually and Consistently assertions that poll a cluster which is not changing. The Tank's lock
// guards it.
type pollTracker struct {
	strict bool
	// watched is set once a client has a watch, because another goroutine may then change the cluster at any time.
	watched bool
	byStack map[string]*poll
	// vacuousPositions has the source positions of vacuous polls that were replaced in byStack, because their assertion
	// ran again.
	vacuousPositions []string
}

// poll tracks one run of an Eventually or Consistently assertion that reads the cluster.
type poll struct {
	// position is the file and line of the assertion.
	position string
	// firstLine is the line in pollingFunction that made the first attempt. Gomega makes later attempts from another
	// line, so a call from firstLine starts a new poll.
	firstLine int
	// firstGeneration and lastGeneration are the values of settleState.generation at the first and the latest attempt.
	firstGeneration int
	lastGeneration  int
	attempts        int
	// idleAttempts counts the attempts since the generation last changed.
	idleAttempts int
	// vacuous is set if the poll has read through a client more than once, and the cluster has not changed since its
	// first attempt.
	vacuous bool
}

// checkPolling is called before the test inspects the cluster. It logs a hint if Gomega's Eventually or Consistently is
// repeating the call, although the cluster has not changed. Eventually would wait in vain, and Consistently would pass
// without testing anything. With StrictPolling, it fails the test instead, unless a client has a watch.
func (k *Tank) checkPolling() {
	k.t.Helper()
	k.recordAttempt(0)
}

// checkClientPolling is like checkPolling for a read through a client, but tolerates maxIdleReads repetitions before it
// fails the test. isOwnResource is true for Towtank's custom resources. Call the returned function when the read is
// complete.
func (k *Tank) checkClientPolling(isOwnResource bool) (afterRead func()) {
	k.t.Helper()
	p := k.recordAttempt(maxIdleReads)
	if p == nil {
		return func() {}
	}
	return func() {
		k.lock.Lock()
		defer k.lock.Unlock()
		testsController := k.polling.watched && !isOwnResource
		p.vacuous = p.attempts > 1 && p.firstGeneration == k.generation && !testsController
	}
}

// recordAttempt counts the current call as an attempt of the enclosing Eventually or Consistently, and returns the
// record of that assertion. It returns nil outside such an assertion, and for clusters that run in real time.
//
// An attempt is idle if the cluster has not changed since the previous one. The first idle attempt in a row logs
// pollingHint. With StrictPolling, more than maxIdle idle attempts in a row fail the test, unless a client has a watch.
func (k *Tank) recordAttempt(maxIdle int) *poll {
	k.t.Helper()
	if k.remote != nil || k.live.World() == nil { // these run in real time
		return nil
	}
	site, isPolling := findPollingSite()
	if !isPolling {
		return nil
	}
	k.lock.Lock()
	p := k.polling.attempt(site, k.generation)
	idle := p.idleAttempts
	mustFail := k.polling.strict && !k.polling.watched && idle > maxIdle
	k.lock.Unlock()
	if mustFail {
		k.t.Fatalf(pollingHint)
	} else if idle == 1 {
		k.t.Logf(pollingHint)
	}
	return p
}

// attempt records one attempt of an Eventually or Consistently assertion, and returns the record of that assertion.
// site identifies the caller. generation is the current value of settleState.generation, which grows whenever the
// cluster may have changed.
func (s *pollTracker) attempt(site pollingSite, generation int) *poll {
	p := s.byStack[site.stack]
	if p == nil || p.firstLine == site.line {
		if p != nil && p.vacuous {
			s.vacuousPositions = append(s.vacuousPositions, p.position)
		}
		p = &poll{position: site.position, firstLine: site.line, firstGeneration: s.startOf(site, generation)}
		s.byStack[site.stack] = p
	} else if p.lastGeneration == generation {
		p.idleAttempts++
	} else {
		p.idleAttempts = 0
	}
	p.attempts++
	p.lastGeneration = generation
	return p
}

// startOf returns the value that settleState.generation had when the Eventually or Consistently assertion at site
// began. Normally that is currentGeneration. It can be lower if the polled function has already made another read
// during its first attempt.
func (s *pollTracker) startOf(site pollingSite, currentGeneration int) int {
	start := currentGeneration
	for stack, p := range s.byStack {
		if stack != site.stack && p.position == site.position && p.attempts == 1 {
			start = min(start, p.firstGeneration)
		}
	}
	return start
}

// failVacuousPolls fails the test if StrictPolling is set, and a poll was vacuous: an Eventually or Consistently read
// repeatedly through a client, and the cluster never changed. Once a client has a watch, only reads of Towtank's custom
// resources count. failVacuousPolls runs when the test ends, because only then has each assertion certainly finished.
func (k *Tank) failVacuousPolls() {
	k.t.Helper()
	k.lock.Lock()
	positions := slices.Clone(k.polling.vacuousPositions)
	for p := range maps.Values(k.polling.byStack) {
		if p.vacuous {
			positions = append(positions, p.position)
		}
	}
	k.lock.Unlock()
	if k.polling.strict && len(positions) > 0 && !k.t.Failed() {
		k.t.Errorf("%s: %s", slices.Min(positions), pollingHint)
	}
}

// pollingSite identifies the call stack from which Eventually or Consistently calls the Tank.
type pollingSite struct {
	// stack is the call stack without pollingFunction, and line is the line in that function.
	stack string
	line  int
	// position is the file and line of the assertion.
	position string
}

func findPollingSite() (site pollingSite, found bool) {
	var callers [64]uintptr
	var stack strings.Builder
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if frame.Function == pollingFunction && !found {
			site.line = frame.Line
			found = true
			continue
		}
		fmt.Fprintln(&stack, frame.Function, frame.Line)
		if found && site.position == "" && !strings.HasPrefix(frame.Function, "github.com/onsi/gomega") {
			site.position = fmt.Sprintf("%s:%d", frame.File, frame.Line)
		}
	}
	site.stack = stack.String()
	return site, found
}
