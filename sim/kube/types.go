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

// goTypes has the Go type of each kind that has an effect. client-go's scheme could make the objects as well, but it
// contains every version of every Kubernetes type, and a browser would have to download them.
var goTypes = map[Kind]goType{
	KindService: newGoType(func(o *corev1.Service) any { return &o.Spec },
		func(to, from *corev1.Service) { from.Status.DeepCopyInto(&to.Status) }),
	KindEndpointSlice: newGoType(func(o *discoveryv1.EndpointSlice) any { return sliceSpec{o.Endpoints, o.Ports} }, nil),
	KindEndpoints:     newGoType(func(o *legacyEndpoints) any { return o.Subsets }, nil),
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

// sliceSpec is what an EndpointSlice has in place of a spec. Its fields are exported because DeepEqual compares no
// others.
type sliceSpec struct {
	Endpoints []discoveryv1.Endpoint
	Ports     []discoveryv1.EndpointPort
}

// goType is the Go type of the objects of a kind.
type goType struct {
	// reflectType has a name: if it were embedded, programs that put a kindInfo into an interface would have reflect's Method,
	// and the linker would keep every exported method of every type.
	reflectType reflect.Type
	// newObject makes an empty object.
	newObject func() object
	// spec returns the part of an object whose changes raise its generation; nil for kinds without a generation.
	spec func(object) any
	// copyStatus copies the status of from to to; nil for kinds without a status.
	copyStatus func(to, from object)
}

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

// spec returns the part of an object whose changes raise its generation, nil for kinds without a generation.
func spec(o object) any {
	if t := kindByType[reflect.TypeOf(o)]; t != nil && t.spec != nil {
		return t.spec(o)
	}
	return nil
}

// copyStatus copies the status of from to to, which are of the same type; false if the kind has no status.
func copyStatus(to, from object) bool {
	t := kindByType[reflect.TypeOf(to)]
	if t == nil || t.copyStatus == nil {
		return false
	}
	t.copyStatus(to, from)
	return true
}

// emptyObject returns an empty object of the kind, to decode a manifest into.
func (k *kindInfo) emptyObject(version string) (object, error) {
	if k.hasEffect {
		return k.newObject(), nil
	}
	if make := storedOnlyType(k.kind, version); make != nil && !k.Untyped {
		return make(), nil
	}
	return &unstructured.Unstructured{}, nil
}
