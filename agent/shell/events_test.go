package shell

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/reference"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
)

// "kubectl describe" finds the Events of an object by a reference to it, UID included.
func TestEventsAreFoundByTheirObject(t *testing.T) {
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{
		corev1.AddToScheme, networkingv1.AddToScheme, v1beta1.AddToScheme,
	} {
		if err := add(scheme); err != nil {
			t.Fatal(err)
		}
	}
	q := NewQueue()
	go q.Run(t.Context())
	c := NewCluster(q, nil, nil, nil, func(any) {}, klog.Background())
	m := metav1.ObjectMeta{Namespace: "default", Name: "web", UID: "5d0c"}
	global := metav1.ObjectMeta{Name: "web", UID: "77aa"}
	for kind, o := range map[string]object{
		boundary.KindService: &corev1.Service{ObjectMeta: m}, boundary.KindPod: &corev1.Pod{ObjectMeta: m},
		boundary.KindNetworkPolicy:  &networkingv1.NetworkPolicy{ObjectMeta: m},
		boundary.KindEgress:         &v1beta1.Egress{ObjectMeta: global},
		boundary.KindExternalIPPool: &v1beta1.ExternalIPPool{ObjectMeta: global},
		boundary.KindIPPool:         &v1beta1.IPPool{ObjectMeta: global},
	} {
		q.Post(func() { c.deliver(kind, o, false) })
		refs := make(chan *corev1.ObjectReference)
		q.Post(func() { refs <- c.reference(boundary.Ref{Kind: kind, Namespace: o.GetNamespace(), Name: o.GetName()}) })
		got := <-refs
		want, err := reference.GetReference(scheme, o)
		if err != nil {
			t.Fatal(err)
		}
		want.ResourceVersion = ""
		if *got != *want {
			t.Errorf("%s: got %+v, want %+v", kind, got, want)
		}
	}
}
