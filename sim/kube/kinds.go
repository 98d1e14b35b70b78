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

	"towtank/lib/spelling"
	"towtank/sim/kube/resources"
)

// Kind is the kind of a Kubernetes object as written in manifests, such as Service, Pod or Egress.
type Kind string

// These constants name the kinds that the simulated cluster acts on. Objects of all other accepted kinds, such as
// ConfigMap, are only stored.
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
	KindEvent          Kind = "Event" // reported Events are stored separately; see AllEvents
	KindNetworkPolicy  Kind = "NetworkPolicy"

	KindClusterNetworkPolicy Kind = "ClusterNetworkPolicy"
)

// object is a Kubernetes object with metadata. All stored objects implement it.
type object interface {
	runtime.Object
	metav1.Object
}

// kindInfo describes a kind: its REST resource and, if it has an effect in the simulation, its Go type.
type kindInfo struct {
	resources.Resource
	kind Kind
	// hasEffect is set if the simulation acts on the kind instead of only storing it. Otherwise goType is zero.
	hasEffect bool
	goType
}

// kinds lists every kind that the API server accepts.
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
			panic(fmt.Sprintf("sim/kube: kind %s has a type, but is not in sim/kube/resources", k))
		}
	}
}

// KindNamed returns the kind that the given word names, as kubectl resolves it. The word may be the kind's name in
// upper or lower case, its plural, or a short name such as "svc".
func KindNamed(word string) (Kind, error) {
	if r := resources.Named(word); r != nil {
		return Kind(r.Kind), nil
	}
	names := resources.Words(func(*resources.Resource) bool { return true })
	return "", fmt.Errorf("unknown kind %q%s", word, spelling.Hint(strings.ToLower(word), names))
}

// ShortNames returns the short names that kubectl accepts for k, such as "svc".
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

// Resource returns the API group and the plural resource name of k.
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

// Key returns the key that identifies an object in watch events: namespace/name, or just name for cluster-scoped kinds.
func Key(kind Kind, namespace, name string) string {
	if !kind.Namespaced() {
		return name
	}
	return namespace + "/" + name
}

// apiVersion returns the storage version of the kind in the form of a manifest's apiVersion, such as "apps/v1".
func (k *kindInfo) apiVersion() string { return k.groupVersion(k.Versions[0]) }

func (k *kindInfo) groupVersion(version string) string {
	if k.Group == "" {
		return version
	}
	return k.Group + "/" + version
}

// apiVersions returns all accepted apiVersion values as a comma-separated list, for error messages.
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
	// An Unstructured object carries its kind. Other stored-only kinds have the name of their Go type.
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

// AllKinds returns every kind that the API server accepts, including the kinds that it only stores.
func AllKinds() []Kind {
	out := make([]Kind, len(kinds))
	for i, k := range kinds {
		out[i] = k.kind
	}
	return out
}

// APIVersion returns the storage version of k in the form of a manifest's apiVersion, such as "apps/v1".
func (k Kind) APIVersion() string {
	if info := kindByName[k]; info != nil {
		return info.apiVersion()
	}
	return ""
}

// HasStatus reports whether objects of the kind have a status subresource in the simulation.
func (k Kind) HasStatus() bool {
	info := kindByName[k]
	return info != nil && info.copyStatus != nil
}
