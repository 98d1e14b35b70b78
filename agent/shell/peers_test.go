package shell

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	k8stesting "k8s.io/client-go/testing"
	"k8s.io/klog/v2"

	"towtank/agent/boundary"
)

// The API server does not stream lists, and ignores the limit for resource version 0, as Kubernetes 1.31 does. The
// token for the last page expires once. The loop must get every Pod and the list's version all the same.
func TestPeersAreListedInPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 2*peersPerPage + 7
		kube := fake.NewClientset()
		expired := false
		kube.PrependReactor("list", "pods", func(a k8stesting.Action) (bool, runtime.Object, error) {
			o := a.(k8stesting.ListActionImpl).ListOptions
			from, _ := strconv.Atoi(o.Continue)
			if from == 2*peersPerPage && !expired {
				expired = true
				return true, nil, apierrors.NewResourceExpired("the token is too old")
			}
			page := &corev1.PodList{ListMeta: metav1.ListMeta{ResourceVersion: "77"}}
			to := total
			if o.Limit > 0 && o.ResourceVersion != "0" && from+int(o.Limit) < total {
				to = from + int(o.Limit)
				page.Continue = strconv.Itoa(to)
			}
			if to-from > peersPerPage {
				t.Errorf("%d Pods in one answer", to-from)
			}
			for i := from; i < to; i++ {
				page.Items = append(page.Items, corev1.Pod{ObjectMeta: metav1.ObjectMeta{
					Name: fmt.Sprint("p", i), Annotations: map[string]string{"large": "text"},
				}})
			}
			return true, page, nil
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		q := NewQueue()
		pods := map[string]bool{}
		listed := make(chan uint64)
		go q.Run(ctx)
		c := NewCluster(q, kube, nil, nil, func(ev any) {
			if e, ok := ev.(boundary.ObjectEvent); ok {
				pods[e.Key] = true
			} else if e, ok := ev.(boundary.ListedEvent); ok && e.Kind == boundary.KindPeerPod {
				listed <- e.Version
			}
		}, klog.Background())
		watchPeers := c.WatchPolicies(ctx, nil)
		q.Post(func() { watchPeers(true) })
		if version := <-listed; version != 77 || len(pods) != total {
			t.Errorf("got %d Pods at version %d, want %d at version 77", len(pods), version, total)
		}

		// The reflector holds the result until the list is complete, so it must be slim already.
		list, err := listPeers(ctx, c, metav1.NamespaceAll)
		if err != nil {
			t.Fatal(err)
		}
		_ = meta.EachListItem(list, func(o runtime.Object) error {
			if pod := o.(*corev1.Pod); pod.Annotations != nil {
				t.Fatalf("%s keeps its annotations", pod.Name)
			}
			return nil
		})
	})
}
