package apiserver_test

import (
	"fmt"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/e2e/apiserver"
	"towtank/sim/kube"
)

// A ClusterNetworkPolicy that is written in one API version can be listed and watched in both.
func TestClusterPoliciesHaveTwoVersions(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	k, _ := s.clients(t, "n1")
	d := dynamic.NewForConfigOrDie(s.RESTConfig("n1", s.url))
	for i, version := range []string{"v1alpha2", "v1beta1"} {
		gv := schema.GroupVersion{Group: "policy.networking.k8s.io", Version: version}
		if r, err := k.Discovery().ServerResourcesForGroupVersion(gv.String()); err != nil || len(r.APIResources) != 2 {
			t.Fatalf("discovery of %s: got %v, %v", gv, r, err)
		}
		c := d.Resource(gv.WithResource("clusternetworkpolicies"))
		made, err := c.Create(ctx, &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": gv.String(), "kind": "ClusterNetworkPolicy", "metadata": map[string]any{"name": version},
			"spec": map[string]any{"tier": "Admin", "priority": int64(1),
				"subject": map[string]any{"namespaces": map[string]any{}}},
		}}, metav1.CreateOptions{})
		if err != nil {
			t.Fatal(err)
		}
		list, err := c.List(ctx, metav1.ListOptions{})
		if err != nil || len(list.Items) != i+1 {
			t.Fatalf("list of %s: got %v, %v", gv, list, err)
		}
		w, err := c.Watch(ctx, metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		watched, _ := (<-w.ResultChan()).Object.(*unstructured.Unstructured)
		w.Stop()
		for _, o := range []*unstructured.Unstructured{made, &list.Items[0], watched} {
			if o == nil || o.GetAPIVersion() != gv.String() {
				t.Errorf("asked for %s, got %v", gv, o)
			}
		}
	}
}

// Behind tracks an agent's watch of all Pods separately from the watch of its node's Pods, and only while the agent
// reports that watch.
func TestBehindWithPeers(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	s.apply(t, "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {containers: [{name: c, image: i}]}\n")
	k, _ := s.clients(t, "n1")
	for _, fields := range []string{"spec.nodeName=n1", ""} {
		w, err := k.CoreV1().Pods("").Watch(ctx, metav1.ListOptions{FieldSelector: fields})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Stop()
	}
	if got := s.Behind("n1", nil); got != nil {
		t.Errorf("without the watch of all Pods: got %v", got)
	}
	got := s.Behind("n1", map[string]shell.Known{boundary.KindPeerPod: {}})
	if len(got) != 1 || !strings.HasPrefix(got[0], "PeerPod: it has applied 0 objects") {
		t.Errorf("with it: got %v", got)
	}
}

// A watch processes its initial objects in batches of 500, and must continue even if it selects nothing in the first
// batches.
func TestWatchOfFewAmongMany(t *testing.T) {
	s := serve(t, apiserver.Config{})
	ctx := requestContext(t)
	s.Do(func(c *kube.Cluster) {
		for i := range 1100 {
			if err := c.CreateNamespace(fmt.Sprintf("n%04d", i), map[string]string{"n": fmt.Sprint(i)}); err != nil {
				t.Fatal(err)
			}
		}
	})
	k, _ := s.clients(t, "n1")
	w, err := k.CoreV1().Namespaces().Watch(ctx, metav1.ListOptions{LabelSelector: "n=1099"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	if got, is := (<-w.ResultChan()).Object.(metav1.Object); !is || got.GetName() != "n1099" {
		t.Errorf("got %v, want n1099", got)
	}
}
