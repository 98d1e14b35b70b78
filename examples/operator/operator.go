// Package operator is a small operator. For each Cache it creates a Deployment, a Service, and a NetworkPolicy that
// allows traffic only from the Cache's client.
package operator

import (
	"context"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/intstr"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

// NewCache returns a Cache, the custom resource that crd.yaml defines. Pods labelled app=clientApp may connect to it.
func NewCache(namespace, name, clientApp string) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "example.com/v1", "kind": "Cache",
		"metadata": map[string]any{"namespace": namespace, "name": name}, "spec": map[string]any{"client": clientApp},
	}}
}

// Add registers the operator's controller with m.
func Add(m manager.Manager) error {
	return builder.ControllerManagedBy(m).For(NewCache("", "", "")).
		Owns(&appsv1.Deployment{}).Owns(&corev1.Service{}).Owns(&networkingv1.NetworkPolicy{}).
		Complete(reconciler{m.GetClient()})
}

type reconciler struct{ client.Client }

func (r reconciler) Reconcile(ctx context.Context, req reconcile.Request) (reconcile.Result, error) {
	cache := NewCache("", "", "")
	if err := r.Get(ctx, req.NamespacedName, cache); err != nil {
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	clientApp, _, err := unstructured.NestedString(cache.Object, "spec", "client")
	if err != nil {
		return reconcile.Result{}, err
	}
	meta := metav1.ObjectMeta{Namespace: req.Namespace, Name: req.Name}
	own, port := map[string]string{"cache": req.Name}, intstr.FromString("cache")
	policy, deployment := &networkingv1.NetworkPolicy{ObjectMeta: meta}, &appsv1.Deployment{ObjectMeta: meta}
	service := &corev1.Service{ObjectMeta: meta}
	for _, part := range []struct {
		object client.Object
		fill   func()
	}{
		{policy, func() {
			policy.Spec.PodSelector.MatchLabels = own
			policy.Spec.Ingress = []networkingv1.NetworkPolicyIngressRule{{
				From: []networkingv1.NetworkPolicyPeer{
					{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": clientApp}}}},
				Ports: []networkingv1.NetworkPolicyPort{{Port: &port}},
			}}
		}},
		{deployment, func() {
			deployment.Spec.Selector, deployment.Spec.Template.Labels = &metav1.LabelSelector{MatchLabels: own}, own
			deployment.Spec.Template.Spec.Containers = []corev1.Container{{Name: "cache", Image: "cache",
				Ports: []corev1.ContainerPort{{Name: port.StrVal, ContainerPort: 11211}}}}
		}},
		{service, func() {
			service.Spec.Selector, service.Spec.Ports = own, []corev1.ServicePort{{Port: 80, TargetPort: port}}
		}},
	} {
		if _, err := controllerutil.CreateOrUpdate(ctx, r, part.object, func() error {
			part.fill()
			return controllerutil.SetControllerReference(cache, part.object, r.Scheme())
		}); err != nil {
			return reconcile.Result{}, err
		}
	}
	return reconcile.Result{}, nil
}
