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

// wireScheme registers all types that the server can decode and encode.
var wireScheme = func() *runtime.Scheme {
	s := runtime.NewScheme()
	utilruntime.Must(scheme.AddToScheme(s))
	utilruntime.Must(v1beta1.AddToScheme(s))
	utilruntime.Must(policyv1beta1.Install(s))
	s.AddKnownTypes(policyV1alpha2, &policyv1beta1.ClusterNetworkPolicy{}, &policyv1beta1.ClusterNetworkPolicyList{})
	metav1.AddToGroupVersion(s, policyV1alpha2)
	return s
}()

// policyV1alpha2 is the older API version in which ClusterNetworkPolicies are also served. It has the same schema as
// v1beta1.
var policyV1alpha2 = schema.GroupVersion{Group: policyv1beta1.GroupName, Version: "v1alpha2"}

// isServed reports whether the server serves kind k in the API version gv.
func isServed(k kube.Kind, gv schema.GroupVersion) bool {
	return k.APIVersion() == gv.String() || (k == kube.KindClusterNetworkPolicy && gv == policyV1alpha2)
}

// withRequestedVersion returns the JSON object in data with the apiVersion that the client requested. This changes only
// ClusterNetworkPolicies, which are stored as v1beta1 but can be requested as v1alpha2. Replacing the first match is
// safe, because apiVersion precedes all user-supplied fields.
func (r *request) withRequestedVersion(data []byte) []byte {
	if r.version != policyV1alpha2 {
		return data
	}
	return bytes.Replace(data, []byte(`"apiVersion":"`+r.kind.APIVersion()),
		[]byte(`"apiVersion":"`+r.version.String()), 1)
}

// decoder decodes request bodies in JSON, YAML or protobuf. Protobuf is needed because client-go prefers it.
var decoder = serializer.NewCodecFactory(wireScheme).UniversalDeserializer()

// withTypeMeta returns the object o with its kind and apiVersion set. Stored objects lack these fields. If the fields
// are missing, it sets them on a copy and leaves o unchanged.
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
