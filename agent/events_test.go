package agent

import (
	"slices"
	"testing"

	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/concern"
)

// eventRecorder is a fake Cluster that collects the messages of recorded Events.
type eventRecorder struct {
	boundary.Cluster
	messages []string
}

func (c *eventRecorder) Record(_ boundary.Ref, _, _, message string) {
	c.messages = append(c.messages, message)
}

// An Event is written once, however many units render it and however often. It is written again if it reappears.
func TestEventsAreWrittenOnce(t *testing.T) {
	c := &eventRecorder{}
	env := &concern.Env{Cluster: c, Log: klog.Background()}
	l := &Loop{env: env, eventsByUnit: map[string][]boundary.Event{}, eventRefCounts: map[boundary.Event]int{}}
	limited := boundary.Event{Message: "limited"}
	inUse := boundary.Event{Message: "in use"}
	for _, step := range []struct {
		unit   string
		events []boundary.Event
	}{
		{"v4", []boundary.Event{limited}},
		{"v6", []boundary.Event{limited}},
		{"v4", []boundary.Event{limited, inUse}},
		{"v4", nil},
		{"v6", []boundary.Event{limited}}, // v6 has rendered it all along
		{"v6", nil},
		{"v4", []boundary.Event{limited}},
	} {
		l.recordEvents(step.unit, step.events)
	}
	if want := []string{"limited", "in use", "limited"}; !slices.Equal(c.messages, want) {
		t.Errorf("written are %q, want %q", c.messages, want)
	}
}
