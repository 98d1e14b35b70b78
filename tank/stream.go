package tank

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onsi/gomega/types"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// A Stream opens connections in the background while the test changes the cluster. Check it with [LoseNothing],
// [HaveOutageAtMost], [NeverArrive], [OnlyArriveFrom], [BeAnsweredBy] or [ArriveFrom], each of which stops it. The
// failure message explains why a connection was lost. A stream without losses still fails if a rollout of
// [Tank.Restart] is stuck on a Pending Pod.
type Stream struct {
	k              *Tank
	name, text     string
	probe          *resolvedProbe
	every          time.Duration
	changesAtStart int // settleState.changes when the stream started
}

// Stream starts opening the connection every 10 ms. The simulator also opens it after every write by an agent, so that
// it finds even the shortest outage. Virtual time passes only while the cluster settles or advances.
//
// The options are those of the scenario command stream. For example, "every=1s" changes the interval, and "flow=one"
// sends all packets on one connection.
//
// With the option balancer, the connections go through a model of a cloud's load balancer, which keeps sending to a
// node until its health check has failed often enough. The Service needs no address:
//
//	stream := k.Connection("ext", "lb/default/web").Stream("every=100ms", "balancer=aws-nlb")
func (c Connection) Stream(options ...string) Stream {
	c.k.t.Helper()
	c.k.settleIfAuto()
	// Stream options may also have been passed to Connection. Separate them out, because a probe rejects them.
	words := slices.Concat(strings.Fields(c.text), options)
	isStreamOption := func(w string) bool {
		key, _, _ := strings.Cut(w, "=")
		return key == "every" || key == "flow" || key == "balancer"
	}
	if !slices.ContainsFunc(words, func(w string) bool { return strings.HasPrefix(w, "every=") }) {
		words = append(words, "every=10ms")
	}
	// Parse the words as a stream first, so that an error lists the options of a stream, and not those of a probe.
	if _, err := parseLine("stream s " + strings.Join(words, " ")); err != nil {
		c.k.t.Fatalf("%v", err)
	}
	d := Connection{c.k, strings.Join(slices.DeleteFunc(slices.Clone(words), isStreamOption), " ")}.mustResolve()
	words = slices.DeleteFunc(words, func(w string) bool { return !isStreamOption(w) })
	name := c.k.newName("stream")
	c.k.mustSend("stream " + name + " " + d.args() + " " + strings.Join(words, " "))
	c.k.lock.Lock()
	defer c.k.lock.Unlock()
	s := Stream{k: c.k, name: name, text: c.text, probe: &d, changesAtStart: c.k.changes}
	for _, line := range c.k.file.Lines {
		if started, is := line.Step.(lang.Stream); is && started.Name == name {
			s.every = started.Every
		}
	}
	return s
}

// GomegaString returns the short description that Gomega prints in failure messages.
func (s Stream) GomegaString() string { return s.text }

// LoseNothing stops a [Stream], and succeeds if every connection got a reply.
func LoseNothing() types.GomegaMatcher { return &streamMatcher{expect: "lost=0"} }

// HaveOutageAtMost stops a [Stream], and succeeds if it never lost its connections for longer than limit, and has
// recovered. The limit must be at least a millisecond. The failure message lists each gap with its start, length and
// cause.
//
//	k.PowerOff(holder).Advance(5 * time.Second)
//	Expect(stream).To(tank.HaveOutageAtMost(2 * time.Second))
func HaveOutageAtMost(limit time.Duration) types.GomegaMatcher {
	return &streamMatcher{expect: "outage<=" + limit.String()}
}

// NeverArrive stops a [Stream], and succeeds if none of its connections reached a server.
func NeverArrive() types.GomegaMatcher { return &streamMatcher{expect: "arrived=0"} }

// OnlyArriveFrom stops a [Stream], and succeeds if at least one connection got a reply, and the server saw only the
// given source addresses. Unlike [ArriveFrom], it accepts lost connections, such as those during a failover. A
// connection must have arrived since the last change of the cluster.
func OnlyArriveFrom(sources ...string) types.GomegaMatcher {
	return &streamMatcher{expect: "source=" + strings.Join(sources, "|"), strict: true}
}

// streamMatcher stops a Stream, and checks its totals against an expectation of the stream-stop command.
type streamMatcher struct {
	expect string
	// strict is set if the expectation applies to each answered connection. At least one connection must then be
	// answered. A mismatch also fails NotTo, because it does not prove that no connection matched.
	strict bool
	last   stepResult
}

// GomegaString returns the description that composite matchers, such as Or and HaveEach, print for m.
func (m *streamMatcher) GomegaString() string { return m.expect }

func (m *streamMatcher) Match(actual any) (bool, error) {
	s, is := actual.(Stream)
	if !is {
		return false, fmt.Errorf("found %T, want a tank.Stream", actual)
	}
	s.k.t.Helper()
	s.k.settleOrWarn()
	s.probeAfterLastChange()
	var err error
	if m.last, err = s.k.runStep("stream-stop " + s.name + " expect " + m.expect); err != nil {
		return false, err
	}
	got := m.last.Got
	met := m.last.Outcome != runner.Fail
	var accepted []subject.Reason
	if s.k.remote != nil { // its Pods start in real time, so a Pending Pod need not be stuck
		accepted = append(accepted, subject.RestartStuck, subject.RolloutUnfinished)
	}
	noSubject := s.k.judgeStep(accepted...)
	switch {
	case got.Cause.Unsent() && noSubject != nil:
		return false, fmt.Errorf("%s: %w", s.text, noSubject)
	case m.last.violated || got.Sent == 0 || (m.strict && !met):
		return false, errors.New(m.last.report)
	case m.strict && got.Lost == got.Sent:
		return false, fmt.Errorf("%s: none of %d connections was answered", s.text, got.Sent)
	}
	if err := cmp.Or(errors.Join(s.checkConclusive(got), s.k.checkServed(&m.last)), noSubject); err != nil {
		return false, fmt.Errorf("%s: %w", s.text, err)
	}
	return met, nil
}

// probeAfterLastChange advances the clock by one stream interval, so that the stream sends at least once after the last
// change to the cluster. It does so only if the cluster has changed since the stream started, and has settled since
// that change. It does nothing in a cluster from Join.
//
// Settling alone is not enough. A change such as a power loss gives the agents no work, so it settles in no time, and
// the stream would miss it.
func (s Stream) probeAfterLastChange() {
	s.k.t.Helper()
	s.k.lock.Lock()
	due := s.k.changes != s.changesAtStart && s.k.firstChange == nil && s.k.remote == nil
	s.k.lock.Unlock()
	if due {
		s.k.Advance(s.every)
	}
}

// checkConclusive returns an error if the stream's totals prove nothing. That is so in these cases:
//   - A policy of another network plugin may apply.
//   - All connections were lost, and the test did not say which of the target's several ports to use.
func (s Stream) checkConclusive(totals runner.Got) error {
	if err := s.k.checkForeignPolicies(s.probe.Probe); err != nil || totals.Lost < totals.Sent {
		return err
	}
	s.k.warnIfUnknownPort(s.probe.Probe)
	return s.probe.ambiguousPort
}

func (m *streamMatcher) FailureMessage(actual any) string { return actual.(Stream).k.failureOf(m.last) }

func (m *streamMatcher) NegatedFailureMessage(actual any) string {
	return fmt.Sprintf("%s\n  want  not %s\n  got   %s\n", actual.(Stream).text, m.expect, m.last.Got)
}
