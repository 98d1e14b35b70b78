package check

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/nodes/misreport"
)

// maxEventAge is the age after which an Event is ignored. An agent repeats the Event for an ongoing problem every
// minute.
const maxEventAge = 2 * time.Minute

// These constants allow for client-go's rate limit on Events. client-go sends the first eventBurst Events about an
// object at once, and after that only one every five minutes. An Event from a source that has reached this limit counts
// as current for maxThrottledEventAge, instead of maxEventAge.
const (
	eventBurst           = 25
	maxThrottledEventAge = 5*time.Minute + maxEventAge
)

// currentEvents removes the warnings that are too old to report a present problem. It keeps the other Events, because
// they may end a warning that counts for longer. It filters the given slice in place.
func currentEvents(events []corev1.Event, now time.Time) []corev1.Event {
	type series struct{ source, node, eventType string }
	sent := map[series]int32{}
	for _, e := range events {
		sent[series{e.Source.Component, e.InvolvedObject.Name, e.Type}] += e.Count
	}
	return slices.DeleteFunc(events, func(e corev1.Event) bool {
		if e.Type == corev1.EventTypeNormal {
			return false
		}
		if sent[series{e.Source.Component, e.InvolvedObject.Name, e.Type}] >= eventBurst {
			return now.Sub(eventTime(&e)) > maxThrottledEventAge
		}
		return now.Sub(eventTime(&e)) > maxEventAge
	})
}

// eventTime returns when an Event last occurred, which the old and the new Events API store in different fields. The
// creation time is only a fallback: it can be much later, if the API server was unreachable.
func eventTime(e *corev1.Event) time.Time {
	switch {
	case e.LastTimestamp.After(e.EventTime.Time):
		return e.LastTimestamp.Time
	case !e.EventTime.IsZero():
		return e.EventTime.Time
	}
	return e.CreationTimestamp.Time
}

// newestWarning returns the most recent Event of type Warning, or nil if there is none.
func newestWarning(events []corev1.Event) *corev1.Event {
	var out *corev1.Event
	for i := range events {
		if e := &events[i]; e.Type == corev1.EventTypeWarning && (out == nil || eventTime(e).After(eventTime(out))) {
			out = e
		}
	}
	return out
}

// lastingWarning returns the newest warning of the given agent about its Node whose cause may still exist, or nil.
func (f *clusterState) lastingWarning(node *corev1.Node, agent *corev1.Pod) *corev1.Event {
	var events, lasting []corev1.Event
	for _, e := range f.events {
		if e.InvolvedObject.Name == node.Name && strings.HasPrefix(e.Source.Component, "towtank") {
			events = append(events, e)
		}
	}
	for i := range events {
		if e := &events[i]; !hasEndEvent(e, events) && !isResolved(e, node, agent) {
			lasting = append(lasting, *e)
		}
	}
	return newestWarning(lasting)
}

// otherEnds has the reasons of the Events that end a warning, besides the warning's own reason followed by "Resolved".
var otherEnds = map[string]string{
	"NodeIsolated":         "NodeReconnected",
	"KubeProxyLeftovers":   "KubeProxyRulesRemoved",
	"KubeProxyRulesRemain": "KubeProxyRulesRemoved",
}

// hasEndEvent reports whether one of the given Events says that the problem in the warning has ended. Timestamps have
// whole seconds, so an end in the same second counts.
func hasEndEvent(warning *corev1.Event, events []corev1.Event) bool {
	resolved := warning.Reason + "Resolved" // see Resolve in agent/shell
	other, hasOther := otherEnds[warning.Reason]
	return slices.ContainsFunc(events, func(e corev1.Event) bool {
		isEnd := e.Reason == resolved || (hasOther && e.Reason == other)
		return isEnd && !eventTime(&e).Before(eventTime(warning))
	})
}

// isResolved reports whether the Node and its agent's Pod show that the problem in the warning has ended. While either
// is not ready, every warning may be the reason.
func isResolved(warning *corev1.Event, node *corev1.Node, agent *corev1.Pod) bool {
	readyAt, isReady := readySince(agent)
	if !isReady || whyNotReady(node) != "" {
		return false
	}
	switch warning.Reason {
	case "AntreaProtection", "CNIConfigNotFound", "KernelUnfit", "NodeNotReady", "NoTunnels":
		return true // the Node or its agent would be unready
	case "KindNotInstalled", "OpenVSwitchMissing", "RightsMissing": // these can also begin after the start
		return eventTime(warning).Before(readyAt)
	case "InternalIPFromPool":
		return !reportsPoolAddress(node)
	case "NodeIsolated", "OutsideClusterCIDRs", "PeerTooOld": // a new process reports these again at once
		return eventTime(warning).Before(startTime(agent))
	}
	// A new process needs up to two minutes to repeat the other warnings, so only an Event ends them. See Pass in
	// agent/shell.
	return false
}

// readySince returns when the Pod became ready, and false if it is not ready.
func readySince(pod *corev1.Pod) (time.Time, bool) {
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue {
			return c.LastTransitionTime.Time, true
		}
	}
	return time.Time{}, false
}

// startTime returns when the agent's present process started, or the zero time if it does not run.
func startTime(agent *corev1.Pod) time.Time {
	for _, c := range agent.Status.ContainerStatuses {
		if c.Name == "agent" && c.State.Running != nil {
			return c.State.Running.StartedAt.Time
		}
	}
	return time.Time{}
}

// reportsPoolAddress reports whether the Node still has an InternalIP that its agent has had to correct.
func reportsPoolAddress(node *corev1.Node) bool {
	corrections := misreport.Of(node)
	return slices.ContainsFunc(node.Status.Addresses, func(a corev1.NodeAddress) bool {
		ip, _ := netip.ParseAddr(a.Address) // a host name has no correction
		return a.Type == corev1.NodeInternalIP && corrections.Own(ip) != ip
	})
}
