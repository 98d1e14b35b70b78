package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/internal/plugin/unit"
)

// traceEvent tells of an event and the kinds of units that it has marked. Which events lead to what is what
// a test has covered of the agent, apart from the state that it was in.
func (l *Loop) traceEvent(ev any, old runtime.Object) {
	if l.seams.Decision == nil {
		return
	}
	kinds := strings.Join(slices.Sorted(maps.Keys(l.markedKinds)), "+")
	if kinds == "" {
		kinds = "nothing"
	}
	l.seams.Decision("event/" + eventName(ev, old) + "/" + l.phase() + "/" + kinds)
}

// eventName names the sort of an event; of an object, whether it came, changed or went.
func eventName(ev any, old runtime.Object) string {
	o, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return strings.TrimPrefix(fmt.Sprintf("%T", ev), "datapath.")
	}
	switch {
	case o.Object == nil:
		return o.Kind + " gone"
	case old == nil:
		return o.Kind + " new"
	}
	return o.Kind + " changed"
}

// phase names the state of the loop, as far as it matters to what an event leads to.
func (l *Loop) phase() string {
	switch {
	case !l.dumped:
		return "starting"
	case !l.connected:
		return "disconnected"
	case !l.hasSynced():
		return "syncing"
	case l.change != nil:
		return "busy"
	case len(l.quarantined) > 0:
		return "quarantine"
	}
	return "idle"
}

// traceRender tells what rendering a unit came to: nothing, something, or that it waits for another unit that
// wants one of its keys otherwise.
func (l *Loop) traceRender(name string, objects int) {
	if l.seams.Decision == nil {
		return
	}
	what := "wants"
	switch {
	case objects == 0:
		what = "wants nothing"
	case l.quarantined[name] != nil:
		what = "wants, in quarantine"
	case len(l.env.Store.Waiting(name)) > 0:
		what = "waits"
	}
	l.seams.Decision("render/" + unit.KindOf(name).Name + "/" + what)
}
