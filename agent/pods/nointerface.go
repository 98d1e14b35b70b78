package pods

import (
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/concern"
	"towtank/agent/pods/podinterface"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// interfaceReminder is the interval at which the Event is repeated, because towtank check ignores old Events.
const interfaceReminder = time.Minute

// interfaceWatcher records Events on the running Pods of this node that have no interface. Nothing else shows such a
// Pod: it stays Ready and an endpoint of its Services, unless it has a readiness probe.
type interfaceWatcher struct {
	env   *concern.Env
	state *state.State
	// byPod has an entry for each Pod that lacks its interface, by namespace/name.
	byPod map[string]*missingInterface
}

type missingInterface struct {
	timer      boundary.Timer // for the next Event
	isReported bool
}

func watchInterfaces(env *concern.Env) {
	w := &interfaceWatcher{env: env, state: env.State, byPod: map[string]*missingInterface{}}
	reads.Each(w.state.Pods.Table, strings.Compare, w.update)
}

// update starts or stops the Events of the Pod with the given namespace/name.
func (w *interfaceWatcher) update(key string) {
	v := w.state.View
	if !v.Synced(needs...) || !v.Synced(state.Restored) {
		return
	}
	pod := w.state.Pods.Get(key)
	isUsable := func(s *state.Sandbox) bool { return v.Links.Has(s.HostIf) && v.IsOfItsPod(s) }
	hasInterface := slices.ContainsFunc(v.SandboxesOf.Get(key), isUsable)
	isMissing := pod != nil && podinterface.IsExpected(pod) && !hasInterface
	switch missing := w.byPod[key]; {
	case isMissing && missing == nil:
		w.byPod[key] = &missingInterface{}
		w.scheduleWarning(key, podinterface.Grace)
	case !isMissing && missing != nil:
		missing.timer.Stop()
		delete(w.byPod, key)
		if missing.isReported && hasInterface {
			w.record(key, corev1.EventTypeNormal, podinterface.Resolved, "The Pod has an interface again")
		}
	}
}

func (w *interfaceWatcher) scheduleWarning(key string, delay time.Duration) {
	missing := w.byPod[key]
	missing.timer = w.env.Clock.AfterFunc(delay, boundary.Background, func() {
		missing.isReported = true
		w.record(key, corev1.EventTypeWarning, podinterface.Missing,
			"The Pod runs, but has no interface on node "+w.env.Cfg.NodeName+": "+podinterface.Remedy)
		w.scheduleWarning(key, interfaceReminder)
	})
}

func (w *interfaceWatcher) record(key, eventType, reason, message string) {
	namespace, name, _ := strings.Cut(key, "/")
	ref := boundary.Ref{Kind: boundary.KindPod, Namespace: namespace, Name: name}
	w.env.Cluster.Record(ref, eventType, reason, message)
}
