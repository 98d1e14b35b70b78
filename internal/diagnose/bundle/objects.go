package bundle

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/agent/boundary"
	"towtank/agent/nodes/misreport"
)

// networkResources are the API resources from which agents compute the state of a node.
var networkResources = []resource{
	{"", "nodes", v1}, {"", "namespaces", v1}, {"", "pods", v1}, {"", "services", v1},
	{"discovery.k8s.io", "endpointslices", v1}, {"networking.k8s.io", "networkpolicies", v1},
	{"policy.networking.k8s.io", "clusternetworkpolicies", []string{"v1beta1", "v1alpha2"}},
	{crdGroup, "egresses", v1beta1s}, {crdGroup, "egressgroups", v1beta1s}, {crdGroup, "externalippools", v1beta1s},
	{crdGroup, "ippools", v1beta1s},
}

// installationResources are the resources of Towtank's own installation. Only objects that match towtankSelector are
// read.
var installationResources = []resource{{"apps", "daemonsets", v1}, {"apps", "deployments", v1}, {"", "configmaps", v1}}

const (
	crdGroup        = "crd.antrea.io"
	agentConfigMap  = "towtank-agent"
	towtankSelector = "app.kubernetes.io/name=towtank"
)

var v1, v1beta1s = []string{"v1"}, []string{"v1beta1"}

// resource is an API resource with its versions in order of preference. The first version that the API server serves is
// read.
type resource struct {
	group, name string
	versions    []string
}

func (r resource) withVersion(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: r.group, Version: version, Resource: r.name}
}

// fieldAllowlist lists the keys to keep in a JSON object, or in each object of a JSON array. The value for a key is the
// allowlist for that field; nil keeps the whole field. With an allowlist, a field that may hold a secret is omitted
// even if a later Kubernetes version adds it.
type fieldAllowlist map[string]fieldAllowlist

func allowKeys(names ...string) fieldAllowlist {
	f := fieldAllowlist{}
	for _, name := range names {
		f[name] = nil
	}
	return f
}

func (f fieldAllowlist) merge(more fieldAllowlist) fieldAllowlist {
	maps.Copy(f, more)
	return f
}

// prune deletes, in place, the fields of the decoded JSON value v that are not in the allowlist. A nil allowlist keeps
// all fields.
func (f fieldAllowlist) prune(v any) {
	if f == nil {
		return
	}
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			f.prune(item)
		}
	case map[string]any:
		for key, value := range v {
			if inner, kept := f[key]; kept {
				inner.prune(value)
			} else {
				delete(v, key)
			}
		}
	}
}

var (
	probeFields = fieldAllowlist{
		"httpGet":   allowKeys("port"),
		"tcpSocket": allowKeys("port"),
		"grpc":      allowKeys("port"),
	}
	containerFields = allowKeys("name", "image", "ports", "restartPolicy", "resources").merge(
		fieldAllowlist{"readinessProbe": probeFields, "livenessProbe": probeFields, "startupProbe": probeFields})
	podSpecFields = allowKeys("nodeName", "nodeSelector", "affinity", "tolerations", "hostNetwork", "hostname",
		"subdomain", "readinessGates", "schedulingGates").merge(
		fieldAllowlist{"containers": containerFields, "initContainers": containerFields})

	// The message of a terminated container is omitted, because it may be the end of the container's log.
	containerStateFields = fieldAllowlist{
		"running":    nil,
		"waiting":    allowKeys("reason"),
		"terminated": allowKeys("reason", "exitCode"),
	}
	containerStatusFields = allowKeys("name", "ready", "restartCount").merge(
		fieldAllowlist{"state": containerStateFields, "lastState": containerStateFields})
	podStatusFields = allowKeys("phase", "podIP", "podIPs", "hostIP", "hostIPs").merge(fieldAllowlist{
		"conditions":            allowKeys("type", "status", "reason", "lastTransitionTime"),
		"containerStatuses":     containerStatusFields,
		"initContainerStatuses": containerStatusFields,
	})
	workloadFields = fieldAllowlist{
		"status": nil,
		"spec": allowKeys("replicas", "selector", "updateStrategy", "strategy").merge(
			fieldAllowlist{"template": fieldAllowlist{"metadata": allowKeys("labels"), "spec": podSpecFields}}),
	}

	// allowlistByKind has the allowlist for each kind that is pruned. Other kinds keep their whole spec and status.
	allowlistByKind = map[string]fieldAllowlist{
		"Pod":       {"spec": podSpecFields, "status": podStatusFields},
		"Node":      {"spec": nil, "status": allowKeys("addresses", "conditions", "daemonEndpoints", "nodeInfo")},
		"DaemonSet": workloadFields, "Deployment": workloadFields,
	}

	// allowedAnnotations are kept, in addition to the annotations of Antrea's API. All others are removed: kubectl, for
	// example, stores a copy of the whole object in an annotation.
	allowedAnnotations = []string{
		corev1.MirrorPodAnnotationKey, corev1.AnnotationTopologyMode, corev1.DeprecatedAnnotationTopologyAwareHints,
		"kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth", boundary.PublicKeyAnnotation,
		boundary.TransportAnnotation, boundary.SubnetsAnnotation, misreport.Annotation,
	}
)

// redactedJSON removes from the object o, in place, the fields and annotations that do not affect networking and may
// hold secrets. It returns the JSON of the result.
func redactedJSON(o *unstructured.Unstructured) []byte {
	object := o.Object
	meta, _ := object["metadata"].(map[string]any)
	delete(meta, "managedFields")
	annotations, _ := meta["annotations"].(map[string]any)
	maps.DeleteFunc(annotations, func(key string, _ any) bool {
		return !strings.Contains(key, ".antrea.io/") && !slices.Contains(allowedAnnotations, key)
	})
	if f := allowlistByKind[o.GetKind()]; f != nil {
		allowKeys("apiVersion", "kind", "metadata").merge(f).prune(object)
	}
	data, _ := json.Marshal(object) // it came from JSON
	return data
}
