package shell

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	typedappsv1 "k8s.io/client-go/kubernetes/typed/apps/v1"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	typeddiscoveryv1 "k8s.io/client-go/kubernetes/typed/discovery/v1"
	typednetworkingv1 "k8s.io/client-go/kubernetes/typed/networking/v1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/boundary"
	"towtank/agent/nodes/misreport"
)

// apiKinds has the client functions for each kind that the agent or the controller reads or writes, except for
// ClusterNetworkPolicies (see clusterPolicySource). The RBAC rules in deploy/ decide which of these operations each
// program may use.
var apiKinds = map[string]apiKind{
	boundary.KindService: newAPIKind(func(c *Cluster, ns string) typedcorev1.ServiceInterface {
		return c.kube.CoreV1().Services(ns)
	}, &corev1.Service{}),
	boundary.KindEndpointSlice: newAPIKind(func(c *Cluster, ns string) typeddiscoveryv1.EndpointSliceInterface {
		return c.kube.DiscoveryV1().EndpointSlices(ns)
	}, &discoveryv1.EndpointSlice{}),
	boundary.KindNode: nodeKind(),
	boundary.KindPod: newAPIKind(func(c *Cluster, ns string) typedcorev1.PodInterface {
		return c.kube.CoreV1().Pods(ns)
	}, &corev1.Pod{}),
	boundary.KindNamespace: newAPIKind(func(c *Cluster, _ string) typedcorev1.NamespaceInterface {
		return c.kube.CoreV1().Namespaces()
	}, &corev1.Namespace{}),
	boundary.KindNetworkPolicy: newAPIKind(func(c *Cluster, ns string) typednetworkingv1.NetworkPolicyInterface {
		return c.kube.NetworkingV1().NetworkPolicies(ns)
	}, &networkingv1.NetworkPolicy{}),
	boundary.KindEgress: newAPIKind(func(c *Cluster, _ string) clientset.EgressInterface { return c.crd.Egresses() },
		&v1beta1.Egress{}),
	boundary.KindExternalIPPool: newAPIKind(func(c *Cluster, _ string) clientset.ExternalIPPoolInterface {
		return c.crd.ExternalIPPools()
	}, &v1beta1.ExternalIPPool{}),
	boundary.KindEgressGroup: newAPIKind(func(c *Cluster, _ string) clientset.EgressGroupInterface {
		return c.crd.EgressGroups()
	}, &v1beta1.EgressGroup{}),
	boundary.KindIPPool: newAPIKind(func(c *Cluster, _ string) clientset.IPPoolInterface { return c.crd.IPPools() },
		&v1beta1.IPPool{}),
	boundary.KindStatefulSet: newAPIKind(func(c *Cluster, ns string) typedappsv1.StatefulSetInterface {
		return c.kube.AppsV1().StatefulSets(ns)
	}, &appsv1.StatefulSet{}),
}

// agentAnnotations are the annotations that an agent writes on its Node.
var agentAnnotations = []string{
	boundary.PublicKeyAnnotation, boundary.TransportAnnotation, boundary.SubnetsAnnotation, misreport.Annotation,
}

// nodeKind returns the apiKind for Nodes. Its updateStatus patches only the conditions and the agent's annotations,
// because a full update would drop the fields that newer Kubernetes versions have added.
func nodeKind() apiKind {
	k := newAPIKind(func(c *Cluster, _ string) typedcorev1.NodeInterface {
		return c.kube.CoreV1().Nodes()
	}, &corev1.Node{})
	k.updateStatus = func(ctx context.Context, c *Cluster, o runtime.Object) (runtime.Object, error) {
		node := o.(*corev1.Node)
		annotations := map[string]any{}
		for _, name := range agentAnnotations {
			annotations[name] = nil // null removes it
			if value, ok := node.Annotations[name]; ok {
				annotations[name] = value
			}
		}
		patch, err := json.Marshal(map[string]map[string]any{
			"metadata": {"resourceVersion": node.ResourceVersion, "annotations": annotations},
			"status":   {"conditions": node.Status.Conditions},
		})
		if err != nil {
			return nil, err
		}
		return c.kube.CoreV1().Nodes().Patch(ctx, node.Name, types.MergePatchType, patch, metav1.PatchOptions{},
			"status")
	}
	return k
}

// apiKind holds the functions that read and write API objects of one kind, and an empty example object of its Go type.
type apiKind struct {
	example runtime.Object
	get     func(ctx context.Context, c *Cluster, namespace, name string) (runtime.Object, error)
	list    func(ctx context.Context, c *Cluster, o metav1.ListOptions) (runtime.Object, error)
	watch   func(ctx context.Context, c *Cluster, o metav1.ListOptions) (watch.Interface, error)
	// The writes return the object as it was stored.
	create, update, updateStatus func(ctx context.Context, c *Cluster, o runtime.Object) (runtime.Object, error)
}

// typedClient is the part of a generated client that newAPIKind needs. T is the object type, and L is the list type.
type typedClient[T, L runtime.Object] interface {
	Create(context.Context, T, metav1.CreateOptions) (T, error)
	Update(context.Context, T, metav1.UpdateOptions) (T, error)
	Get(context.Context, string, metav1.GetOptions) (T, error)
	List(context.Context, metav1.ListOptions) (L, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// newAPIKind builds the functions that read and write one kind of API object. The function clientFor returns the typed
// client for a namespace, and example is an empty object of that kind.
func newAPIKind[C typedClient[T, L], T, L runtime.Object](
	clientFor func(c *Cluster, namespace string) C, example T,
) apiKind {
	return apiKind{
		example: example,
		get: func(ctx context.Context, c *Cluster, namespace, name string) (runtime.Object, error) {
			return clientFor(c, namespace).Get(ctx, name, metav1.GetOptions{})
		},
		list: func(ctx context.Context, c *Cluster, o metav1.ListOptions) (runtime.Object, error) {
			return clientFor(c, "").List(ctx, o)
		},
		watch: func(ctx context.Context, c *Cluster, o metav1.ListOptions) (watch.Interface, error) {
			return clientFor(c, "").Watch(ctx, o)
		},
		create: func(ctx context.Context, c *Cluster, o runtime.Object) (runtime.Object, error) {
			return clientFor(c, namespaceOf(o)).Create(ctx, o.(T), metav1.CreateOptions{})
		},
		update: func(ctx context.Context, c *Cluster, o runtime.Object) (runtime.Object, error) {
			return clientFor(c, namespaceOf(o)).Update(ctx, o.(T), metav1.UpdateOptions{})
		},
		updateStatus: func(ctx context.Context, c *Cluster, o runtime.Object) (runtime.Object, error) {
			w, ok := any(clientFor(c, namespaceOf(o))).(interface {
				UpdateStatus(context.Context, T, metav1.UpdateOptions) (T, error)
			})
			if !ok {
				return nil, fmt.Errorf("%T has no status", o)
			}
			return w.UpdateStatus(ctx, o.(T), metav1.UpdateOptions{})
		},
	}
}

func namespaceOf(o runtime.Object) string { return o.(metav1.Object).GetNamespace() }

// kindOf returns the key in apiKinds that matches the Go type of o, or "other" if there is none.
func kindOf(o runtime.Object) string {
	for kind, k := range apiKinds {
		if reflect.TypeOf(k.example) == reflect.TypeOf(o) {
			return kind
		}
	}
	return "other"
}
