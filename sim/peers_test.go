package sim

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
)

func applyYAML(tb testing.TB, w *World, format string, args ...any) {
	tb.Helper()
	if _, err := w.Kube.Apply(fmt.Appendf(nil, format, args...), "test.yaml"); err != nil {
		tb.Fatal(err)
	}
}

// tenantWorld has the Namespaces t0, t1 and so on, with podsEach Pods each. Only one Pod, in t0, is on the node n1.
func tenantWorld(tb testing.TB, byNamespace bool, namespaces, podsEach int) *World {
	tb.Helper()
	options := optionsWith(func(o *Options) { o.WatchByNamespace = byNamespace })
	w, err := New(options)
	if err != nil {
		tb.Fatal(err)
	}
	if _, err := w.AddNode("n1"); err != nil {
		tb.Fatal(err)
	}
	applyYAML(tb, w, "{apiVersion: v1, kind: Node, metadata: {name: far}}")
	node := "n1"
	for i := range namespaces {
		applyYAML(tb, w, "{apiVersion: v1, kind: Namespace, metadata: {name: t%d, labels: {ten: '%d'}}}", i, i/10)
		for k := range podsEach {
			applyYAML(tb, w, "{apiVersion: v1, kind: Pod, metadata: {name: p%d, namespace: t%d}, "+
				"spec: {nodeName: %s, containers: [{name: c, image: c}]}}", k, i, node)
			node = "far"
		}
	}
	mustSettle(tb, w)
	return w
}

func setEgressRule(tb testing.TB, w *World, rule string) {
	tb.Helper()
	applyYAML(tb, w, "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: t0}, "+
		"spec: {podSelector: {}, egress: [%s]}}", rule)
	mustSettle(tb, w)
}

func TestWatchedNamespaces(t *testing.T) {
	const all = 50
	w := tenantWorld(t, true, all, 1)
	for _, c := range []struct {
		rule          string
		watches, pods int
	}{
		{"{to: [{podSelector: {}}]}", 1, 1},
		{"{to: [{namespaceSelector: {matchLabels: {ten: '1'}}}], ports: [{port: http}]}", 10, 10},
		{"{to: [{namespaceSelector: {matchExpressions: [{key: ten, operator: NotIn, values: ['1']}]}}]}", 1, all},
		{"{to: [{podSelector: {}}, {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: t7}}}]}", 2, 2},
		{"{to: [{namespaceSelector: {}}]}", 1, all},
		{"{to: [{namespaceSelector: {matchLabels: {ten: none}}}]}", 0, 0},
		{"{ports: [{port: http}]}", 1, all},
		{"{ports: [{port: 80}]}", 0, 0},
	} {
		setEgressRule(t, w, c.rule)
		if err := w.queue.Advance(6 * time.Minute); err != nil {
			t.Fatal(err)
		}
		p := w.Node("n1").agent
		if len(p.peers) != c.watches || len(p.received.Peers) != c.pods {
			t.Errorf("%s: %d watches with %d Pods, want %d with %d",
				c.rule, len(p.peers), len(p.received.Peers), c.watches, c.pods)
		}
	}
}

// peerEvents returns how many Pods an agent receives for a policy that stays within its Namespace: in the first list,
// and while every Pod of the cluster changes once.
func peerEvents(b *testing.B, byNamespace bool, namespaces, podsEach int) (events float64) {
	w := tenantWorld(b, byNamespace, namespaces, podsEach)
	w.BeforeTold = func(_ *Node, ev any) {
		if e, ok := ev.(boundary.ObjectEvent); ok && e.Kind == boundary.KindPeerPod {
			events++
		}
	}
	setEgressRule(b, w, "{to: [{podSelector: {}}]}")
	patch := []byte(`{"metadata":{"labels":{"changed":"yes"}}}`)
	for _, o := range w.Kube.List(boundary.KindPod) {
		pod := o.(*corev1.Pod)
		if _, err := w.Kube.Patch(boundary.KindPod, pod.Namespace, pod.Name, patch); err != nil {
			b.Fatal(err)
		}
	}
	mustSettle(b, w)
	return events
}

// BenchmarkPeerEvents compares the Pods that an agent receives in a cluster of 100 Namespaces with two baselines: a
// cluster with only the policy's Namespace, and an agent that watches all Pods.
func BenchmarkPeerEvents(b *testing.B) {
	var events, floor, all float64
	for b.Loop() {
		events = peerEvents(b, true, 100, 20)
		floor = peerEvents(b, true, 1, 20)
		all = peerEvents(b, false, 100, 20)
	}
	b.ReportMetric(events, "events")
	b.ReportMetric(events/floor, "x-one-namespace")
	b.ReportMetric(events/all, "x-all-pods")
}
