package controller_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/fake"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	crdfake "towtank/agent/apis/crd/v1beta1/clientset/fake"
	"towtank/agent/shell/controller"
)

// A leader whose Lease renewals hang stops before the Lease expires, even if its other requests succeed. So there are
// never two leaders. Sleeps use virtual time.
func TestEndsBeforeLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := fake.NewSimpleClientset()
		crd := &crdfake.Clientset{Fake: &api.Fake}
		ctx, cancel := context.WithCancel(t.Context())
		defer time.Sleep(time.Minute) // until both have ended
		defer cancel()
		run := func(name string, k kubernetes.Interface) <-chan error {
			ended := make(chan error, 1)
			go func() {
				ended <- controller.Run(ctx, controller.Options{Kube: k, CRD: crd, Log: klog.Background(),
					Recorder: record.NewFakeRecorder(1000), Elect: true, Identity: name, Namespace: "kube-system"})
			}()
			time.Sleep(5 * time.Second)
			return ended
		}
		lease := func() coordinationv1.LeaseSpec {
			l, err := api.CoordinationV1().Leases("kube-system").Get(ctx, controller.LeaseName, metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return l.Spec
		}
		var silent atomic.Bool
		first := run("one", hangingClient{api, &silent})
		run("two", api)
		silent.Store(true)
		select {
		case err := <-first:
			if err == nil || !strings.Contains(err.Error(), "another controller leads") {
				t.Errorf("it ended with %v", err)
			}
		case <-time.After(time.Minute):
			t.Fatal("it does not end")
		}
		l := lease()
		lasts := time.Duration(*l.LeaseDurationSeconds) * time.Second
		if *l.HolderIdentity != "one" || time.Since(l.RenewTime.Time) >= lasts {
			t.Errorf("it worked until %s, and the Lease is %s", time.Now(), &l)
		}
		time.Sleep(lasts)
		if holder := *lease().HolderIdentity; holder != "two" {
			t.Errorf("%s leads, want the other one", holder)
		}
	})
}

// hangingClient is a client whose Lease updates hang while silent is set.
type hangingClient struct {
	*fake.Clientset
	silent *atomic.Bool
}

type hangingGroup struct {
	coordination.CoordinationV1Interface
	silent *atomic.Bool
}

type hangingLeases struct {
	coordination.LeaseInterface
	silent *atomic.Bool
}

func (u hangingClient) CoordinationV1() coordination.CoordinationV1Interface {
	return hangingGroup{u.Clientset.CoordinationV1(), u.silent}
}

func (u hangingGroup) Leases(namespace string) coordination.LeaseInterface {
	return hangingLeases{u.CoordinationV1Interface.Leases(namespace), u.silent}
}

func (u hangingLeases) Update(ctx context.Context, l *coordinationv1.Lease, o metav1.UpdateOptions) (
	*coordinationv1.Lease, error,
) {
	if u.silent.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return u.LeaseInterface.Update(ctx, l, o)
}
