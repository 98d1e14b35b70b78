package apiserver

import (
	"bytes"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/client-go/kubernetes/scheme"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/sim/kube"
)

// wireScheme has what may come and go over the wire.
var wireScheme = func() *runtime.Scheme {
	s := runtime.NewScheme()
	utilruntime.Must(scheme.AddToScheme(s))
	utilruntime.Must(v1beta1.AddToScheme(s))
	utilruntime.Must(policyv1beta1.Install(s))
	s.AddKnownTypes(policyV1alpha2, &policyv1beta1.ClusterNetworkPolicy{}, &policyv1beta1.ClusterNetworkPolicyList{})
	metav1.AddToGroupVersion(s, policyV1alpha2)
	return s
}()

// policyV1alpha2 is the second version in which ClusterNetworkPolicies are served. Both have one schema.
var policyV1alpha2 = schema.GroupVersion{Group: policyv1beta1.GroupName, Version: "v1alpha2"}

// isServed reports whether a kind is served in a version.
func isServed(k kube.Kind, gv schema.GroupVersion) bool {
	return k.APIVersion() == gv.String() || (k == kube.KindClusterNetworkPolicy && gv == policyV1alpha2)
}

// withRequestedVersion returns JSON with one object in the version that was asked for. apiVersion precedes all that a user wrote.
func (r *request) withRequestedVersion(data []byte) []byte {
	if r.version != policyV1alpha2 {
		return data
	}
	return bytes.Replace(data, []byte(`"apiVersion":"`+r.kind.APIVersion()),
		[]byte(`"apiVersion":"`+r.version.String()), 1)
}

// decoder reads what clients send: JSON, YAML, and the protobuf that client-go prefers.
var decoder = serializer.NewCodecFactory(wireScheme).UniversalDeserializer()

// withTypeMeta returns a copy of an object that says its kind and version, as it goes over the wire. The stored
// ones do not.
func withTypeMeta(o runtime.Object) (runtime.Object, error) {
	if gvk := o.GetObjectKind().GroupVersionKind(); !gvk.Empty() {
		return o, nil
	}
	gvks, _, err := wireScheme.ObjectKinds(o)
	if err != nil {
		return nil, fmt.Errorf("object of type %T: %w", o, err)
	}
	o = o.DeepCopyObject()
	o.GetObjectKind().SetGroupVersionKind(gvks[0])
	return o, nil
}

// encode returns the JSON of an object.
func encode(o runtime.Object) ([]byte, error) {
	o, err := withTypeMeta(o)
	if err != nil {
		return nil, err
	}
	return json.Marshal(o)
}
