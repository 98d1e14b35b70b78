package check

import (
	"testing"
	"time"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/nodes/misreport"
)

// The line "Agents" describes the present: a warning fails it only while its cause lasts.
func TestAWarningEndsWithItsCause(t *testing.T) {
	start := time.Now().Add(-time.Minute)
	event := func(eventType, reason, node string, second time.Duration) corev1.Event {
		return corev1.Event{
			Type: eventType, Reason: reason, LastTimestamp: metav1.NewTime(start.Add(second * time.Second)),
			InvolvedObject: corev1.ObjectReference{Name: node}, Source: corev1.EventSource{Component: "towtank-agent"},
		}
	}
	warning := func(reason string, second time.Duration) corev1.Event {
		return event(corev1.EventTypeWarning, reason, "n1", second)
	}
	normal := func(reason string, second time.Duration) corev1.Event {
		return event(corev1.EventTypeNormal, reason, "n1", second)
	}
	throttled := warning("OtherCNIPlugin", -200)
	throttled.Count = eventBurst
	type events = []corev1.Event
	const passes = "✓ Agents: ready on 2 nodes"
	const isolated = "says NodeIsolated"
	for name, c := range map[string]struct {
		events     events
		internalIP string
		want       string
	}{
		"isolated":         {events: events{warning("NodeIsolated", 5)}, want: isolated},
		"reconnected":      {events: events{warning("NodeIsolated", 5), normal("NodeReconnected", 6)}, want: passes},
		"within a second":  {events: events{warning("NodeIsolated", 5), normal("NodeReconnected", 5)}, want: passes},
		"isolated again":   {events: events{warning("NodeIsolated", 7), normal("NodeReconnected", 6)}, want: isolated},
		"restarted":        {events: events{warning("NodeIsolated", -5)}, want: passes},
		"settings changed": {events: events{warning("OutsideClusterCIDRs", -5)}, want: passes},
		"taken over":       {events: events{warning("AntreaProtection", 5)}, want: passes},
		"another node reconnected": {
			events: events{warning("NodeIsolated", 5), event(corev1.EventTypeNormal, "NodeReconnected", "n2", 6)},
			want:   isolated,
		},
		"resolved": {
			events: events{warning("OtherCNIPlugin", 5), normal("OtherCNIPluginResolved", 35)},
			want:   passes,
		},
		"restarted, and not yet repeated": {events: events{warning("OtherCNIPlugin", -5)}, want: "says OtherCNIPlugin"},
		"restarted beside leftovers":      {events: events{warning("KubeProxyLeftovers", -5)}, want: "Leftovers"},
		"restarted, and still not called": {events: events{warning("CNIPluginNotCalled", -5)}, want: "NotCalled"},
		"resolved by a new process": {
			events: events{warning("KubeProxyLeftovers", -5), normal("KubeProxyLeftoversResolved", 1)},
			want:   passes,
		},
		"throttled": {events: events{throttled}, want: "says OtherCNIPlugin"},
		"throttled, and resolved minutes ago": {
			events: events{throttled, normal("OtherCNIPluginResolved", -190)},
			want:   passes,
		},
		"a removal fails": {events: events{warning("KubeProxyRulesRemain", 5)}, want: "says KubeProxyRulesRemain"},
		"the agent has removed kube-proxy's rules": {
			events: events{
				warning("KubeProxyLeftovers", -5), warning("KubeProxyRulesRemain", 5), normal("KubeProxyRulesRemoved", 9),
			},
			want: passes,
		},
		"the kubelet has reported a pool address for long": {internalIP: "192.0.2.160", want: "set its --node-ip"},
		"an older warning lasts": {
			events: events{warning("OtherCNIPlugin", 5), warning("NodeIsolated", 6), normal("NodeReconnected", 7)},
			want:   "says OtherCNIPlugin",
		},
		"the kubelet reports a pool address": {
			events: events{warning("InternalIPFromPool", 5)}, internalIP: "192.0.2.160", want: "InternalIPFromPool",
		},
		"the kubelet was corrected": {
			events: events{warning("InternalIPFromPool", 5)}, internalIP: "192.0.2.1", want: passes,
		},
	} {
		f := healthy()
		f.events = currentEvents(c.events, time.Now())
		f.nodes[0].Annotations = map[string]string{misreport.Annotation: "192.0.2.160=192.0.2.1"}
		f.nodes[0].Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: c.internalIP}}
		running := corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: metav1.NewTime(start)}}
		f.agents["n1"].Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "agent", State: running}}
		NewWithT(t).Expect(f.agentChecks()[0].Line()).To(ContainSubstring(c.want), name)
	}
}
