package tank

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/onsi/gomega/types"

	"towtank/scenarios"
)

// Stream opens connections in the background while the test changes the cluster. A matcher stops it.
type Stream struct {
	k          *Tank
	name, text string
}

// Stream starts to make the connection every 10 ms of virtual time, and after every change on a node. Options are those
// of the step stream, such as "every=1s" and "flow=one". Time passes only during Settle and Advance.
func (c Connection) Stream(options ...string) Stream {
	c.k.t.Helper()
	words := slices.Concat(strings.Fields(c.text), options)
	if !slices.ContainsFunc(words, func(w string) bool { return strings.HasPrefix(w, "every=") }) {
		words = append(words, "every=10ms")
	}
	c.k.lock.Lock()
	name := fmt.Sprint("stream", len(c.k.file.Lines)+1)
	c.k.lock.Unlock()
	if s := c.k.must("stream " + name + " " + strings.Join(words, " ")); s.Outcome == scenarios.Skip {
		c.k.t.Skipf("%s: %s", c, s.Detail)
	}
	return Stream{c.k, name, c.text}
}

// GomegaString keeps Gomega from printing the whole tank.
func (s Stream) GomegaString() string { return s.text }

// Restart replaces the Pods of a workload, as kubectl rollout restart does: k.Restart("deployment", "default/web").
func (k *Tank) Restart(kind, name string) *Tank {
	k.t.Helper()
	k.lock.Lock()
	count := len(k.file.Lines)
	k.lock.Unlock()
	const patch = `{"spec":{"template":{"metadata":{"annotations":{"kubectl.kubernetes.io/restartedAt":"%d"}}}}}`
	if k.remote == nil {
		return k.Do(fmt.Sprintf("patch %s %s "+patch, kind, name, count))
	}
	if err := k.remote.patch(kind, name, fmt.Sprintf(patch, time.Now().UnixNano())); err != nil {
		k.t.Fatalf("restarting %s %s: %v", kind, name, err)
	}
	return k
}

// LoseNothing stops a [Stream], and succeeds if all of its connections were answered.
func LoseNothing() types.GomegaMatcher { return &streamMatcher{expect: "lost=0"} }

// NeverArrive stops a [Stream], and succeeds if none of its connections reached a server.
func NeverArrive() types.GomegaMatcher { return &streamMatcher{expect: "arrived=0"} }

type streamMatcher struct {
	expect string
	last   done
}

func (m *streamMatcher) Match(actual any) (bool, error) {
	s, is := actual.(Stream)
	if !is {
		return false, fmt.Errorf("found %T, want a tank.Stream", actual)
	}
	var err error
	if m.last, err = s.k.step("stream-stop " + s.name + " expect " + m.expect); err != nil {
		return false, err
	}
	switch got := m.last.Got; {
	case got.Cause.Unsent():
		return false, fmt.Errorf("%s: no packet was sent: %s", s.text, got.Note)
	case m.last.Outcome == scenarios.Fail:
		return false, nil
	case m.last.report != "":
		return false, errors.New(m.last.report)
	case got.Sent < 2:
		return false, fmt.Errorf("%s: no time has passed since the stream began: call Settle or Advance", s.text)
	}
	return true, nil
}

func (m *streamMatcher) FailureMessage(any) string { return m.last.report }

func (m *streamMatcher) NegatedFailureMessage(actual any) string {
	return fmt.Sprintf("%s\n  want  not %s\n  got   %s\n", actual.(Stream).text, m.expect, m.last.Got)
}
