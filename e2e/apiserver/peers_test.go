package apiserver_test

import (
	"fmt"
	"slices"
	"testing"

	"k8s.io/klog/v2"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/e2e/apiserver"
	"towtank/sim/kube"
)

// The agent's real watches of peers widen and narrow. Each new watch must report only the differences in its own
// Namespace, including a deletion that the watch before it has missed.
func TestPeerWatchesWidenAndNarrow(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	const pod = "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: %s}, " +
		"spec: {containers: [{name: c, image: i}]}}"
	for _, namespace := range []string{"a", "b", "c"} {
		s.apply(t, fmt.Sprintf("{apiVersion: v1, kind: Namespace, metadata: {name: %s}}", namespace))
		s.apply(t, fmt.Sprintf(pod, namespace))
	}
	k, crd := s.clients(t, "n1")
	q := shell.NewQueue()
	go q.Run(ctx)
	var changes []string
	synced := make(chan []string, 1)
	cluster := shell.NewCluster(q, k, crd, nil, func(ev any) {
		switch e := ev.(type) {
		case boundary.ObjectEvent:
			changes = append(changes, fmt.Sprint(e.Key, " exists=", e.Object != nil))
		case boundary.SyncedEvent, boundary.PeersSyncedEvent:
			synced <- append(changes, fmt.Sprint("synced ", e))
			changes = nil
		}
	}, klog.Background())
	gate := func(op string) {
		if err := s.Watch("n1", op, []kube.Kind{kube.KindPod}, 0); err != nil {
			t.Error(err)
		}
	}
	for _, step := range []struct {
		deleteIn    string
		watch, want []string
	}{
		{"", []string{"a"}, []string{"a/p exists=true", "synced {a}"}},
		{"", []string{"a", "b"}, []string{"b/p exists=true", "synced {b}"}},
		{"a", []string{""}, []string{"c/p exists=true", "a/p exists=false", "synced {PeerPod}"}},
		{"b", []string{"b"}, []string{"b/p exists=false", "synced {b}"}},
		{"", []string{"b", "c"}, []string{"c/p exists=true", "synced {c}"}},
	} {
		gate("hold")
		if step.deleteIn != "" {
			s.Do(func(c *kube.Cluster) {
				if _, err := c.DeleteFile(fmt.Appendf(nil, pod, step.deleteIn), "test.yaml"); err != nil {
					t.Error(err)
				}
			})
		}
		q.Post(func() {
			cluster.WatchPeersIn(ctx, step.watch)
			gate("release")
		})
		select {
		case got := <-synced:
			if !slices.Equal(got, step.want) {
				t.Errorf("watching %q: got %q, want %q", step.watch, got, step.want)
			}
		case <-ctx.Done():
			t.Fatalf("watching %q: the watch has not synced", step.watch)
		}
	}
}
