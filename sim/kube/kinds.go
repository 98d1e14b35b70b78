package kube

import (
	"errors"
	"fmt"
	"reflect"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/internal/ground/resources"
	"towtank/internal/ground/spelling"
)

// Kind is the kind of a Kubernetes object as manifests write it: Service, Pod, Egress.
type Kind string

// The kinds that have an effect in the simulated cluster. All others are only stored.
const (
	KindService        Kind = "Service"
	KindEndpointSlice  Kind = "EndpointSlice"
	KindEndpoints      Kind = "Endpoints"
	KindPod            Kind = "Pod"
	KindDeployment     Kind = "Deployment"
	KindReplicaSet     Kind = "ReplicaSet"
	KindStatefulSet    Kind = "StatefulSet"
	KindDaemonSet      Kind = "DaemonSet"
	KindJob            Kind = "Job"
	KindNamespace      Kind = "Namespace"
	KindNode           Kind = "Node"
	KindEgress         Kind = "Egress"
	KindExternalIPPool Kind = "ExternalIPPool"
	KindEgressGroup    Kind = "EgressGroup"
	KindIPPool         Kind = "IPPool"
	KindServiceCIDR    Kind = "ServiceCIDR"
	KindEvent          Kind = "Event" // what components report is kept apart: AllEvents
	KindNetworkPolicy  Kind = "NetworkPolicy"

	KindClusterNetworkPolicy Kind = "ClusterNetworkPolicy"
)

// object is what the store holds.
type object interface {
	runtime.Object
	metav1.Object
}

// kindInfo is what the API server knows of a kind.
type kindInfo struct {
	resources.Resource
	kind Kind
	// hasEffect is set for the kinds that have an effect here. Only they have a goType.
	hasEffect bool
	goType
}

// kinds is every kind the API server knows.
var kinds = func() []*kindInfo {
	all := make([]*kindInfo, len(resources.All))
	for i, r := range resources.All {
		t, effect := goTypes[Kind(r.Kind)]
		all[i] = &kindInfo{Resource: r, kind: Kind(r.Kind), hasEffect: effect, goType: t}
	}
	return all
}()

var (
	kindByName = map[Kind]*kindInfo{}
	kindByType = map[reflect.Type]*kindInfo{}
)

func init() {
	for _, k := range kinds {
		kindByName[k.kind] = k
		if k.hasEffect {
			kindByType[k.reflectType] = k
		}
	}
	for k := range goTypes {
		if kindByName[k] == nil {
			panic(fmt.Sprintf("sim/kube: kind %s has a type, but is not in internal/ground/resources", k))
		}
	}
}

// KindNamed returns the kind that a word means to kubectl: its name in any case, its plural, or a short name.
func KindNamed(word string) (Kind, error) {
	if r := resources.Named(word); r != nil {
		return Kind(r.Kind), nil
	}
	names := resources.Words(func(*resources.Resource) bool { return true })
	return "", fmt.Errorf("unknown kind %q%s", word, spelling.Hint(strings.ToLower(word), names))
}

// ShortNames returns what kubectl calls the kind in short.
func ShortNames(k Kind) []string {
	if info := kindByName[k]; info != nil {
		return info.Short
	}
	return nil
}

// Namespaced reports whether objects of the kind are in namespaces.
func (k Kind) Namespaced() bool {
	info := kindByName[k]
	return info != nil && info.Namespaced
}

// Resource is the REST resource of the kind.
func (k Kind) Resource() schema.GroupResource {
	if info := kindByName[k]; info != nil {
		return info.resource()
	}
	return schema.GroupResource{}
}

// KindOfResource returns the kind of a REST resource.
func KindOfResource(r schema.GroupResource) (Kind, bool) {
	for _, k := range kinds {
		if k.resource() == r {
			return k.kind, true
		}
	}
	return "", false
}

// Key is the key of an object in Events: namespace/name, or name for cluster-scoped kinds.
func Key(kind Kind, namespace, name string) string {
	if !kind.Namespaced() {
		return name
	}
	return namespace + "/" + name
}

// apiVersion is the version under which objects are stored, with the group, as a manifest writes it.
func (k *kindInfo) apiVersion() string { return k.groupVersion(k.Versions[0]) }

func (k *kindInfo) groupVersion(version string) string {
	if k.Group == "" {
		return version
	}
	return k.Group + "/" + version
}

// apiVersions are all accepted versions, for errors.
func (k *kindInfo) apiVersions() string {
	var out []string
	for _, v := range k.Versions {
		out = append(out, k.groupVersion(v))
	}
	return strings.Join(out, ", ")
}

func (k *kindInfo) resource() schema.GroupResource {
	return schema.GroupResource{Group: k.Group, Resource: k.Plural}
}

func (k *kindInfo) notFound(name string) error { return apierrors.NewNotFound(k.resource(), name) }

// kindOf returns the kind of an object.
func kindOf(o runtime.Object) (*kindInfo, error) {
	if o == nil {
		return nil, errors.New("no object")
	}
	if info := kindByType[reflect.TypeOf(o)]; info != nil {
		return info, nil
	}
	// Kinds without effect are named like their Go types. An object without a type of its own says its kind.
	k := Kind(o.GetObjectKind().GroupVersionKind().Kind)
	if k == "" {
		k = Kind(reflect.TypeOf(o).Elem().Name())
	}
	info := kindByName[k]
	if info == nil {
		return nil, fmt.Errorf("objects of type %T are not known here", o)
	}
	return info, nil
}

// AllKinds returns every kind that the API server knows, those without an effect included.
func AllKinds() []Kind {
	out := make([]Kind, len(kinds))
	for i, k := range kinds {
		out[i] = k.kind
	}
	return out
}

// APIVersion is the version under which objects of the kind are stored, with its group as a manifest
// writes it.
func (k Kind) APIVersion() string {
	if info := kindByName[k]; info != nil {
		return info.apiVersion()
	}
	return ""
}

// HasStatus reports whether objects of the kind have a status subresource.
func (k Kind) HasStatus() bool {
	info := kindByName[k]
	return info != nil && info.copyStatus != nil
}
