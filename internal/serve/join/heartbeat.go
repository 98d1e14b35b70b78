package join

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/sim/kube"
)

// notReadyAfterSeconds is how long a node may be down, or cut off from the API server, before it becomes NotReady.
const notReadyAfterSeconds = 2

// every calls the function f once per interval, and returns when ctx is done. The first call is after one interval.
func every(ctx context.Context, interval time.Duration, f func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			f()
		}
	}
}

// monitorNodes updates the Ready condition of the simulated Nodes, as the node lifecycle controller would. A node
// becomes NotReady once it has been down or cut off from the API server for notReadyAfterSeconds, and Ready when it
// recovers. monitorNodes must be called once a second, with n.mu held.
func (n *Nodes) monitorNodes() {
	var recovered []string
	for _, node := range n.world.Nodes() {
		name := node.Name()
		if node.Online() {
			if n.offlineSeconds[name] >= notReadyAfterSeconds {
				recovered = append(recovered, name)
			}
			delete(n.offlineSeconds, name)
			continue
		}
		n.offlineSeconds[name]++
		if n.offlineSeconds[name] >= notReadyAfterSeconds {
			_ = n.world.Kube.SetNodeReady(name, false) // a deleted Node needs no status
		}
	}
	n.markReady(recovered)
}

// heartbeat renews the Lease that keeps other simulators from joining the cluster. If a real controller manager runs,
// heartbeat also marks the online simulated nodes Ready, and renews their node Leases.
func (n *Nodes) heartbeat(ctx context.Context) {
	n.renewLease(ctx, metav1.NamespaceSystem, tankLease)
	if n.StandsIn.Controllers {
		return
	}
	var online []string
	n.mu.Lock()
	for _, node := range n.world.Nodes() {
		if node.Online() {
			online = append(online, node.Name())
		}
	}
	n.markReady(online) // the controller manager marks them NotReady after an API server outage
	n.mu.Unlock()
	for _, node := range online {
		n.renewLease(ctx, corev1.NamespaceNodeLease, node)
	}
}

// markReady marks the given nodes Ready, together with their Pods whose containers are ready.
func (n *Nodes) markReady(nodes []string) {
	if len(nodes) == 0 {
		return
	}
	for _, node := range nodes {
		_ = n.world.Kube.SetNodeReady(node, true) // a deleted Node needs no status
	}
	for _, o := range n.world.Kube.List(kube.KindPod) {
		pod := o.(*corev1.Pod)
		markedDead := hasCondition(pod, corev1.ContainersReady) && !hasCondition(pod, corev1.PodReady)
		if markedDead && slices.Contains(nodes, pod.Spec.NodeName) {
			_ = n.world.Kube.SetPodReady(pod.Namespace, pod.Name, true) // the Pod exists, as it was just listed
		}
	}
}

func hasCondition(pod *corev1.Pod, condition corev1.PodConditionType) bool {
	return slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == condition && c.Status == corev1.ConditionTrue
	})
}

// reportEvents copies the simulator's new Events to the real API server every second, until ctx is done. An Event that
// repeats is written only once.
func (n *Nodes) reportEvents(ctx context.Context) {
	var reported map[kube.RecordedEvent]bool
	every(ctx, time.Second, func() {
		n.mu.Lock()
		events := n.world.Kube.AllEvents()
		if n.options.LongRunning {
			n.world.Forget()
		}
		n.mu.Unlock()
		current := make(map[kube.RecordedEvent]bool, len(events))
		for _, e := range events {
			e.Count, e.Last = 1, e.First
			current[e] = true
			if !reported[e] {
				n.createEvent(ctx, &e)
			}
		}
		reported = current
	})
}

// createEvent writes e to the real API server. If that fails, the Event is dropped, as with Kubernetes' own event
// recorder.
func (n *Nodes) createEvent(ctx context.Context, e *kube.RecordedEvent) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	about := corev1.ObjectReference{APIVersion: e.Kind.APIVersion(), Kind: string(e.Kind), Namespace: e.Namespace,
		Name: e.Name}
	n.mu.Lock()
	if p := n.pairs[objectID{e.Kind, kube.Key(e.Kind, e.Namespace, e.Name)}]; p != nil && p.real != nil {
		about.UID = p.real.GetUID()
	}
	n.mu.Unlock()
	namespace := e.Namespace
	if namespace == "" {
		namespace = metav1.NamespaceDefault
	}
	_, _ = n.typedClient.CoreV1().Events(namespace).Create(ctx, &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{GenerateName: e.Name + "."}, InvolvedObject: about, Type: e.Type,
		Reason:  e.Reason,
		Message: e.Message, Source: corev1.EventSource{Component: e.Source}, Count: 1,
		FirstTimestamp: metav1.NewTime(e.First), LastTimestamp: metav1.NewTime(e.First),
	}, metav1.CreateOptions{})
}
