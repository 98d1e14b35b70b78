package check

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"towtank/agent/pods/podinterface"
	"towtank/lib/lists"
)

// firstEventDelay is how long after an agent has become ready its first Events about interfaces can be read.
const firstEventDelay = podinterface.Grace + 5*time.Second

// withoutInterfaceEvents matches the container images of Towtank 0.1 to 0.7, which record no Events about interfaces.
var withoutInterfaceEvents = regexp.MustCompile(`:v?0\.[1-7](\D|$)`)

// awaitInterfaceEvents waits until all ready agents have had the time to report Pods without an interface. It returns
// an untested Check for the agents that are too old to report them, and for those that ctx leaves no time for.
func (f *clusterState) awaitInterfaceEvents(ctx context.Context) (out []Check) {
	var old, starting []string
	var delay time.Duration
	for _, node := range slices.Sorted(maps.Keys(f.agents)) {
		agent := f.agents[node]
		since, isReady := readySince(agent)
		remaining := min(firstEventDelay-time.Since(since), firstEventDelay) // the cluster's clock may be ahead
		switch {
		case withoutInterfaceEvents.MatchString(agent.Spec.Containers[0].Image):
			old = append(old, node)
		case isReady && remaining > 0:
			starting = append(starting, node)
			delay = max(delay, remaining)
		}
	}
	doubt := func(nodes []string, why string) {
		text := fmt.Sprintf("cannot tell whether all Pods on %s have one: %s", lists.Summarize(nodes), why)
		out = append(out, Check{What: "Interfaces", To: text, OK: true, Untested: true})
	}
	if len(old) > 0 {
		doubt(old, "agents older than 0.8.0 do not report that")
	}
	if len(starting) > 0 && !pause(ctx, delay) {
		doubt(starting, "the agents have only just started; run check again")
	}
	return out
}

// pause waits for the given delay, and reports whether it has passed. It does not wait if ctx would expire first.
func pause(ctx context.Context, delay time.Duration) bool {
	if deadline, has := ctx.Deadline(); has && time.Until(deadline) < delay {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(delay):
		return true
	}
}

// interfaceChecks returns a failed Check for each node with running Pods that have no interface, according to the
// Events of its agent. The test Pods cannot show that, because they are new.
func (c *cluster) interfaceChecks(ctx context.Context, limit time.Duration) (out []Check) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	podsByNode, err := c.podsWithoutInterface(ctx)
	if err != nil {
		text := fmt.Sprintf("cannot tell whether all Pods have one: %v", explainTimeout(ctx, err))
		return []Check{{What: "Interfaces", To: text, OK: true, Untested: true}}
	}
	for _, node := range slices.Sorted(maps.Keys(podsByNode)) {
		why := fmt.Sprintf("a running Pod has no interface on %s (%s): %s", node, lists.Summarize(podsByNode[node]),
			podinterface.Remedy)
		out = append(out, Check{What: "Interfaces", To: node, Why: why})
	}
	return out
}

// podsWithoutInterface returns the namespace/name of each Pod whose warning still applies, by node.
func (c *cluster) podsWithoutInterface(ctx context.Context) (map[string][]string, error) {
	eventsByPod := map[types.UID][]corev1.Event{}
	namespaces := map[string]bool{}
	for _, reason := range []string{podinterface.Missing, podinterface.Resolved} {
		list, err := c.Kube.CoreV1().Events("").List(ctx, metav1.ListOptions{FieldSelector: "reason=" + reason})
		if err != nil {
			return nil, err
		}
		for _, e := range list.Items {
			if strings.HasPrefix(e.Source.Component, "towtank") {
				eventsByPod[e.InvolvedObject.UID] = append(eventsByPod[e.InvolvedObject.UID], e)
			}
		}
	}
	isWarned := map[types.UID]bool{}
	for uid, events := range eventsByPod {
		events = currentEvents(events, time.Now())
		if warning := newestWarning(events); warning != nil && !hasEndEvent(warning, events) {
			isWarned[uid] = true
			namespaces[warning.InvolvedObject.Namespace] = true
		}
	}
	podsByNode := map[string][]string{}
	for _, namespace := range slices.Sorted(maps.Keys(namespaces)) {
		pods, err := c.Kube.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, err
		}
		for i := range pods.Items {
			if pod := &pods.Items[i]; isWarned[pod.UID] && podinterface.IsExpected(pod) {
				podsByNode[pod.Spec.NodeName] = append(podsByNode[pod.Spec.NodeName], namespace+"/"+pod.Name)
			}
		}
	}
	return podsByNode, nil
}
