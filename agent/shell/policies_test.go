package shell

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic/fake"
	k8stesting "k8s.io/client-go/testing"
	"k8s.io/klog/v2"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
)

// Without the ClusterNetworkPolicy CRD, the kind syncs with an empty list. When the CRD is installed later, in either
// version, the agent finds the policies.
func TestClusterPoliciesAreInstalledLater(t *testing.T) {
	for _, version := range []string{"v1alpha2", "v1beta1"} {
		synctest.Test(t, func(t *testing.T) {
			lists := map[schema.GroupVersionResource]string{}
			for _, v := range []string{"v1alpha2", "v1beta1"} {
				lists[schema.GroupVersionResource{Group: policyv1beta1.GroupName, Version: v,
					Resource: "clusternetworkpolicies"}] = "ClusterNetworkPolicyList"
			}
			client := fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists,
				&unstructured.Unstructured{Object: map[string]any{
					"apiVersion": policyv1beta1.GroupName + "/" + version, "kind": "ClusterNetworkPolicy",
					"metadata": map[string]any{"name": "one"}, "spec": map[string]any{"priority": int64(7)},
				}})
			var installed atomic.Bool
			client.PrependReactor("list", "*", func(a k8stesting.Action) (bool, runtime.Object, error) {
				return !installed.Load() || a.GetResource().Version != version, nil,
					apierrors.NewNotFound(a.GetResource().GroupResource(), "")
			})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			q := NewQueue()
			received := make(chan any, 10)
			go q.Run(ctx)
			NewCluster(q, nil, nil, nil, func(ev any) { received <- ev }, klog.Background()).WatchPolicies(ctx, client)
			if ev := <-received; ev != (boundary.SyncedEvent{Kind: boundary.KindClusterNetworkPolicy}) {
				t.Fatalf("without the kind the agent hears %+v", ev)
			}
			time.Sleep(time.Hour) // virtual: the retries are at their slowest by then
			installed.Store(true)
			began := time.Now()
			cnp, _ := (<-received).(boundary.ObjectEvent).Object.(*policyv1beta1.ClusterNetworkPolicy)
			if took := time.Since(began); cnp == nil || cnp.Spec.Priority != 7 || took > 90*time.Second {
				t.Errorf("%s after %s was installed the agent hears %+v", took, version, cnp)
			}
		})
	}
}
