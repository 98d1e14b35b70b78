// Package resources lists the kinds of Kubernetes objects that Towtank knows, with their names in manifests, in the API
// and in kubectl. The simulated API server and the scenario language share this list, All.
package resources

import (
	"slices"
	"strings"
)

// Resource describes one kind of Kubernetes object and its API resource.
type Resource struct {
	// Kind is the name that manifests use, such as EndpointSlice.
	Kind  string
	Group string
	// Versions are the API versions that manifests may use. Objects are stored in the first version.
	Versions []string
	Plural   string
	// Short are the short names of kubectl.
	Short      []string
	Namespaced bool
	// Untyped is set if Towtank has no Go type for the kind, so its fields are not validated.
	Untyped bool
	// Watched is set if the agents or the controller watch the kind. A scenario can delay the watch events of such
	// kinds.
	Watched bool
}

// All lists every kind of object that a simulated cluster can store.
var All = []Resource{
	watched(namespaced("v1", "Service", "services", "svc")),
	watched(namespaced("discovery.k8s.io/v1", "EndpointSlice", "endpointslices")),
	watched(namespaced("v1", "Endpoints", "endpoints", "ep")),
	watched(namespaced("v1", "Pod", "pods", "po")),
	namespaced("apps/v1", "Deployment", "deployments", "deploy"),
	namespaced("apps/v1", "ReplicaSet", "replicasets", "rs"),
	watched(namespaced("apps/v1", "StatefulSet", "statefulsets", "sts")),
	namespaced("apps/v1", "DaemonSet", "daemonsets", "ds"),
	watched(clusterWide("v1", "Namespace", "namespaces", "ns")),
	watched(clusterWide("v1", "Node", "nodes", "no")),
	watched(clusterWide("crd.antrea.io/v1beta1,v1alpha2", "Egress", "egresses", "eg")),
	watched(clusterWide("crd.antrea.io/v1beta1,v1alpha2", "ExternalIPPool", "externalippools", "eip")),
	watched(clusterWide("crd.antrea.io/v1beta1", "EgressGroup", "egressgroups")),
	watched(clusterWide("crd.antrea.io/v1beta1", "IPPool", "ippools", "ipp")),

	namespaced("batch/v1", "Job", "jobs"),
	namespaced("batch/v1", "CronJob", "cronjobs", "cj"),
	namespaced("v1", "Event", "events", "ev"),
	namespaced("v1", "ConfigMap", "configmaps", "cm"),
	namespaced("v1", "Secret", "secrets"),
	namespaced("v1", "ServiceAccount", "serviceaccounts", "sa"),
	namespaced("v1", "ReplicationController", "replicationcontrollers", "rc"),
	namespaced("v1", "LimitRange", "limitranges"),
	namespaced("v1", "ResourceQuota", "resourcequotas"),
	namespaced("v1", "PersistentVolumeClaim", "persistentvolumeclaims", "pvc"),
	clusterWide("v1", "PersistentVolume", "persistentvolumes", "pv"),
	clusterWide("storage.k8s.io/v1", "StorageClass", "storageclasses", "sc"),
	clusterWide("scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", "pc"),
	clusterWide("node.k8s.io/v1", "RuntimeClass", "runtimeclasses"),
	namespaced("coordination.k8s.io/v1", "Lease", "leases"),
	namespaced("networking.k8s.io/v1", "Ingress", "ingresses", "ing"),
	clusterWide("networking.k8s.io/v1", "IngressClass", "ingressclasses"),
	clusterWide("networking.k8s.io/v1", "ServiceCIDR", "servicecidrs"),
	watched(namespaced("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", "netpol")),
	watched(clusterWide("policy.networking.k8s.io/v1beta1,v1alpha2", "ClusterNetworkPolicy", "clusternetworkpolicies",
		"cnp")),
	namespaced("autoscaling/v2,v1", "HorizontalPodAutoscaler", "horizontalpodautoscalers", "hpa"),
	namespaced("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", "pdb"),
	namespaced("rbac.authorization.k8s.io/v1", "Role", "roles"),
	namespaced("rbac.authorization.k8s.io/v1", "RoleBinding", "rolebindings"),
	clusterWide("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles"),
	clusterWide("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", "clusterrolebindings"),
	clusterWide("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
	clusterWide("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations"),
	clusterWide("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy", "validatingadmissionpolicies"),
	clusterWide("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicyBinding",
		"validatingadmissionpolicybindings"),
	untyped(clusterWide("apiregistration.k8s.io/v1", "APIService", "apiservices")),
	untyped(clusterWide("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions", "crd")),
}

// namespaced returns the Resource for a namespaced kind. apiVersion is written as in a manifest, such as apps/v1, and
// may list several versions separated by commas.
func namespaced(apiVersion, kind, plural string, short ...string) Resource {
	r := clusterWide(apiVersion, kind, plural, short...)
	r.Namespaced = true
	return r
}

// clusterWide is like namespaced, but for a cluster-scoped kind.
func clusterWide(apiVersion, kind, plural string, short ...string) Resource {
	group, versions, ok := strings.Cut(apiVersion, "/")
	if !ok {
		group = ""
		versions = apiVersion
	}
	return Resource{Kind: kind, Group: group, Versions: strings.Split(versions, ","), Plural: plural, Short: short}
}

func watched(r Resource) Resource {
	r.Watched = true
	return r
}

func untyped(r Resource) Resource {
	r.Untyped = true
	return r
}

// Word returns the resource's kind in lower case, such as "pod". Scenario files name kinds in this form.
func (r *Resource) Word() string { return strings.ToLower(r.Kind) }

// Named returns the Resource whose kind, plural or short name equals the given word. Like kubectl, it ignores case. It
// returns nil if there is no such Resource.
func Named(word string) *Resource {
	w := strings.ToLower(word)
	i := slices.IndexFunc(All,
		func(r Resource) bool { return w == r.Word() || w == r.Plural || slices.Contains(r.Short, w) })
	if i < 0 {
		return nil
	}
	return &All[i]
}

// Words returns a sorted list of lower-case kind names, such as "pod". It includes each Resource in the list All for
// which the function take returns true.
func Words(take func(*Resource) bool) []string {
	var words []string
	for i := range All {
		if take(&All[i]) {
			words = append(words, All[i].Word())
		}
	}
	slices.Sort(words)
	return words
}
