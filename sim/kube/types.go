package kube

import (
	"reflect"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
)

// goTypes describes the Go type of each kind that has an effect in the simulation. It is used instead of client-go's
// scheme, which would add every version of every Kubernetes type to the WebAssembly build for browsers.
var goTypes = map[Kind]goType{
	KindService: newGoType(func(o *corev1.Service) any { return &o.Spec },
		func(to, from *corev1.Service) { from.Status.DeepCopyInto(&to.Status) }),
	KindEndpointSlice: newGoType(func(o *discoveryv1.EndpointSlice) any {
		return sliceSpec{o.Endpoints, o.Ports}
	}, nil),
	KindEndpoints: newGoType(func(o *legacyEndpoints) any { return o.Subsets }, nil),
	KindPod: newGoType(func(o *corev1.Pod) any { return &o.Spec },
		func(to, from *corev1.Pod) { from.Status.DeepCopyInto(&to.Status) }),
	KindDeployment: newGoType(func(o *appsv1.Deployment) any { return &o.Spec },
		func(to, from *appsv1.Deployment) { from.Status.DeepCopyInto(&to.Status) }),
	KindReplicaSet: newGoType(func(o *appsv1.ReplicaSet) any { return &o.Spec },
		func(to, from *appsv1.ReplicaSet) { from.Status.DeepCopyInto(&to.Status) }),
	KindStatefulSet: newGoType(func(o *appsv1.StatefulSet) any { return &o.Spec },
		func(to, from *appsv1.StatefulSet) { from.Status.DeepCopyInto(&to.Status) }),
	KindDaemonSet: newGoType(func(o *appsv1.DaemonSet) any { return &o.Spec },
		func(to, from *appsv1.DaemonSet) { from.Status.DeepCopyInto(&to.Status) }),
	KindJob: newGoType(func(o *batchv1.Job) any { return &o.Spec },
		func(to, from *batchv1.Job) { from.Status.DeepCopyInto(&to.Status) }),
	KindNamespace: newGoType(nil, func(to, from *corev1.Namespace) { from.Status.DeepCopyInto(&to.Status) }),
	KindNode: newGoType(func(o *corev1.Node) any { return &o.Spec },
		func(to, from *corev1.Node) { from.Status.DeepCopyInto(&to.Status) }),
	KindEgress: newGoType(func(o *v1beta1.Egress) any { return &o.Spec },
		func(to, from *v1beta1.Egress) { from.Status.DeepCopyInto(&to.Status) }),
	KindExternalIPPool: newGoType(func(o *v1beta1.ExternalIPPool) any { return &o.Spec },
		func(to, from *v1beta1.ExternalIPPool) { to.Status = from.Status }),
	KindIPPool: newGoType(func(o *v1beta1.IPPool) any { return &o.Spec },
		func(to, from *v1beta1.IPPool) { from.Status.DeepCopyInto(&to.Status) }),
	KindEgressGroup:   newGoType(func(o *v1beta1.EgressGroup) any { return o.GroupMembers }, nil),
	KindServiceCIDR:   newGoType[networkingv1.ServiceCIDR](nil, nil),
	KindNetworkPolicy: newGoType(func(o *networkingv1.NetworkPolicy) any { return &o.Spec }, nil),
	KindClusterNetworkPolicy: newGoType(func(o *policyv1beta1.ClusterNetworkPolicy) any { return &o.Spec },
		func(to, from *policyv1beta1.ClusterNetworkPolicy) { from.Status.DeepCopyInto(&to.Status) }),
}

// sliceSpec groups the fields of an EndpointSlice that play the role of a spec. The fields are exported because
// Kubernetes' Semantic.DeepEqual cannot compare unexported fields.
type sliceSpec struct {
	Endpoints []discoveryv1.Endpoint
	Ports     []discoveryv1.EndpointPort
}

// goType holds the type-specific operations on the objects of one kind.
type goType struct {
	// reflectType must not be embedded. If it were, storing a kindInfo in an interface would make reflect's Method
	// reachable, and the linker would keep every exported method of every type.
	reflectType reflect.Type
	// newObject returns an empty object.
	newObject func() object
	// spec returns the part of an object whose changes increment its generation. It is nil for kinds without a
	// generation.
	spec func(object) any
	// copyStatus copies the status from one object to another. It is nil for kinds without a status.
	copyStatus func(to, from object)
}

// newGoType builds the goType for objects of type *T. The function spec returns an object's spec, and the function
// copyStatus copies the status between two objects. Either function may be nil.
func newGoType[T any, O interface {
	*T
	object
}](spec func(O) any, copyStatus func(to, from O),
) goType {
	t := goType{reflectType: reflect.TypeFor[O](), newObject: func() object { return O(new(T)) }}
	if spec != nil {
		t.spec = func(o object) any { return spec(o.(O)) }
	}
	if copyStatus != nil {
		t.copyStatus = func(to, from object) { copyStatus(to.(O), from.(O)) }
	}
	return t
}

// spec returns the part of o whose changes increment metadata.generation, or nil if its kind has no generation.
func spec(o object) any {
	if t := kindByType[reflect.TypeOf(o)]; t != nil && t.spec != nil {
		return t.spec(o)
	}
	return nil
}

// copyStatus copies the status from the second object to the first. Both must have the same type. It returns false if
// their kind has no status subresource in the simulation.
func copyStatus(to, from object) bool {
	t := kindByType[reflect.TypeOf(to)]
	if t == nil || t.copyStatus == nil {
		return false
	}
	t.copyStatus(to, from)
	return true
}

// emptyObject returns an empty object of the kind, to decode a manifest into. The object is Unstructured if no Go type
// is known for the kind.
func (k *kindInfo) emptyObject(version string) (object, error) {
	if k.hasEffect {
		return k.newObject(), nil
	}
	if make := storedOnlyType(k.kind, version); make != nil && !k.Untyped {
		return make(), nil
	}
	return &unstructured.Unstructured{}, nil
}
