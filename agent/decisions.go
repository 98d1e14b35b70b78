package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/unit"
)

// traceEvent reports the event ev to the coverage hook Seams.Decision, if that is set. The report includes the loop's
// current state and the kinds of units that the event marked dirty. Tests use these combinations to measure their
// coverage of the agent.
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

// eventName returns a short name for the type of the event ev. For an ObjectEvent, the name is the object's kind
// followed by "new", "changed" or "gone". oldObject is the object's previous version, or nil if there was none.
func eventName(ev any, oldObject runtime.Object) string {
	o, ok := ev.(boundary.ObjectEvent)
	if !ok {
		return strings.TrimPrefix(fmt.Sprintf("%T", ev), "datapath.")
	}
	switch {
	case o.Object == nil:
		return o.Kind + " gone"
	case oldObject == nil:
		return o.Kind + " new"
	}
	return o.Kind + " changed"
}

// phase returns a short name for the loop's current state, such as "syncing" or "idle", for traceEvent.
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

// traceRender reports to the test coverage hook Seams.Decision, if that is set, that the named unit was rendered into
// objectCount flows, routes and other objects. It reports the first of these results that applies:
//   - The unit has no objects.
//   - The unit is quarantined, because the node rejected one of its objects.
//   - The unit waits, because another unit wants a different object with the same key.
//   - The unit has objects.
func (l *Loop) traceRender(name string, objectCount int) {
	if l.seams.Decision == nil {
		return
	}
	what := "wants"
	switch {
	case objectCount == 0:
		what = "wants nothing"
	case l.quarantined[name] != nil:
		what = "wants, in quarantine"
	case len(l.env.Store.Waiting(name)) > 0:
		what = "waits"
	}
	l.seams.Decision("render/" + unit.KindOf(name).Name + "/" + what)
}
