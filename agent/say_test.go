package agent

import (
	"slices"
	"testing"

	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/tables"
)

// listener hears the Events that are written.
type listener struct {
	boundary.Cluster
	heard []string
}

func (c *listener) Record(_ boundary.Ref, _, _, message string) { c.heard = append(c.heard, message) }

// An Event is written once, however many units say it and however often they are rendered, and again when it comes
// back.
func TestEventsAreWrittenOnce(t *testing.T) {
	c := &listener{}
	env := &tables.Env{Cluster: c, Log: klog.Background()}
	l := &Loop{env: env, says: map[string][]boundary.Event{}, said: map[boundary.Event]int{}}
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
		{"v6", []boundary.Event{limited}}, // v6 has said it all the time
		{"v6", nil},
		{"v4", []boundary.Event{limited}},
	} {
		l.say(step.unit, step.events)
	}
	if want := []string{"limited", "in use", "limited"}; !slices.Equal(c.heard, want) {
		t.Errorf("written are %q, want %q", c.heard, want)
	}
}
