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
)

// networkKinds decide what agents write. Of a resource with several versions the first that is served is read.
var networkKinds = []resource{
	{"", "nodes", v1}, {"", "namespaces", v1}, {"", "pods", v1}, {"", "services", v1},
	{"discovery.k8s.io", "endpointslices", v1}, {"networking.k8s.io", "networkpolicies", v1},
	{"policy.networking.k8s.io", "clusternetworkpolicies", []string{"v1beta1", "v1alpha2"}},
	{crds, "egresses", v1beta1s}, {crds, "egressgroups", v1beta1s}, {crds, "externalippools", v1beta1s},
	{crds, "ippools", v1beta1s},
}

// ownKinds are read as far as they have Towtank's label.
var ownKinds = []resource{{"apps", "daemonsets", v1}, {"apps", "deployments", v1}, {"", "configmaps", v1}}

const (
	crds      = "crd.antrea.io"
	configMap = "towtank-agent"
	ownLabel  = "app.kubernetes.io/name=towtank"
)

var v1, v1beta1s = []string{"v1"}, []string{"v1beta1"}

type resource struct {
	group, name string
	versions    []string
}

func (r resource) at(version string) schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: r.group, Version: version, Resource: r.name}
}

// fields says what is kept of a map, or of each map of a list: the keys that it has, and of their values what it says
// in turn. nil keeps all. What may hold a password is so left out also if a later Kubernetes adds it.
type fields map[string]fields

func keys(names ...string) fields {
	f := fields{}
	for _, name := range names {
		f[name] = nil
	}
	return f
}

func (f fields) and(more fields) fields {
	maps.Copy(f, more)
	return f
}

func (f fields) keep(v any) {
	if f == nil {
		return
	}
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			f.keep(item)
		}
	case map[string]any:
		for key, value := range v {
			if inner, kept := f[key]; kept {
				inner.keep(value)
			} else {
				delete(v, key)
			}
		}
	}
}

var (
	probe     = fields{"httpGet": keys("port"), "tcpSocket": keys("port"), "grpc": keys("port")}
	container = keys("name", "image", "ports", "restartPolicy", "resources").and(
		fields{"readinessProbe": probe, "livenessProbe": probe, "startupProbe": probe})
	podSpec = keys("nodeName", "nodeSelector", "affinity", "tolerations", "hostNetwork", "hostname", "subdomain",
		"readinessGates", "schedulingGates").and(fields{"containers": container, "initContainers": container})
	// The message of a container that ended may be the end of its log.
	state          = fields{"running": nil, "waiting": keys("reason"), "terminated": keys("reason", "exitCode")}
	containerState = keys("name", "ready", "restartCount").and(fields{"state": state, "lastState": state})
	workload       = fields{"status": nil, "spec": keys("replicas", "selector", "updateStrategy", "strategy").and(
		fields{"template": fields{"metadata": keys("labels"), "spec": podSpec}})}

	// kept has the kinds of which not all is kept.
	kept = map[string]fields{
		"Pod": {"spec": podSpec, "status": keys("phase", "podIP", "podIPs", "hostIP", "hostIPs").and(fields{
			"conditions":        keys("type", "status", "reason", "lastTransitionTime"),
			"containerStatuses": containerState, "initContainerStatuses": containerState,
		})},
		"Node":      {"spec": nil, "status": keys("addresses", "conditions", "daemonEndpoints", "nodeInfo")},
		"DaemonSet": workload, "Deployment": workload,
	}

	// annotations are kept, besides those of Antrea's API. kubectl puts a whole object into one.
	annotations = []string{
		corev1.MirrorPodAnnotationKey, corev1.AnnotationTopologyMode, corev1.DeprecatedAnnotationTopologyAwareHints,
		"kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth", boundary.PublicKeyAnnotation,
	}
)

// redacted takes from an object what no packet notices and may be secret, and returns its JSON.
func redacted(o *unstructured.Unstructured) []byte {
	object := o.Object
	meta, _ := object["metadata"].(map[string]any)
	delete(meta, "managedFields")
	notes, _ := meta["annotations"].(map[string]any)
	maps.DeleteFunc(notes, func(key string, _ any) bool {
		return !strings.Contains(key, ".antrea.io/") && !slices.Contains(annotations, key)
	})
	if f := kept[o.GetKind()]; f != nil {
		keys("apiVersion", "kind", "metadata").and(f).keep(object)
	}
	data, _ := json.Marshal(object) // it came from JSON
	return data
}
