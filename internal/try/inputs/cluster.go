package inputs

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"towtank/internal/remote"
	"towtank/internal/try/finding"
	"towtank/lib/escape"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// Cluster is the command-line argument that selects a live cluster as the input. clusterName is the file name that
// messages show for the objects of that cluster.
const (
	Cluster     = "cluster:"
	clusterName = "cluster"
)

const (
	firstRequestTimeout = 10 * time.Second
	requestTimeout      = time.Minute
	pageSize            = 500
)

// resource describes an API resource to list in a cluster.
type resource struct {
	name string
	// groups are API groups that serve the same objects. The first one that the user may list is used.
	groups []string
	// ifForbidden describes how the result suffers if the user may not list the resource. If it is empty (required),
	// the result could be wrong, so reading the cluster fails.
	ifForbidden string
	// dependsOn, if set, is a suffix of resource names. This resource is listed only if an earlier resource with that
	// suffix had objects.
	dependsOn string
}

func inGroup(group, without string, names ...string) (out []resource) {
	for _, name := range names {
		out = append(out, resource{name: name, groups: strings.Split(group, " "), ifForbidden: without})
	}
	return out
}

// onlyWith makes the API resources in list conditional, by setting their field dependsOn, and returns list. They are
// then read from a cluster only if objects were already found for a resource whose name ends with nameSuffix. For
// example, IngressClasses are read only if there are Ingresses.
func onlyWith(nameSuffix string, list []resource) []resource {
	for i := range list {
		list[i].dependsOn = nameSuffix
	}
	return list
}

const required = ""

// resources are the resources that FromCluster lists, in order. Pods come before ReplicaSets and Jobs, which are kept
// only if they own a Pod.
var resources = slices.Concat(
	inGroup("", required, "namespaces", "services"),
	inGroup("networking.k8s.io", required, "networkpolicies"),
	inGroup("policy.networking.k8s.io", required,
		"clusternetworkpolicies", "adminnetworkpolicies", "baselineadminnetworkpolicies"),
	inGroup("cilium.io", required, "ciliumnetworkpolicies", "ciliumclusterwidenetworkpolicies"),
	// Calico's own API server, projectcalico.org, may hide the policies of some tiers.
	inGroup("crd.projectcalico.org projectcalico.org", required, "networkpolicies", "globalnetworkpolicies"),
	inGroup("crd.antrea.io", required, "networkpolicies", "clusternetworkpolicies"),
	inGroup("", required, "pods"),
	inGroup("", "the nodes' labels and addresses are made up", "nodes"),
	inGroup("apps", "Pods may be grouped under the wrong workload", "replicasets"),
	inGroup("batch", "Pods may be grouped under the wrong workload", "jobs"),
	inGroup("discovery.k8s.io", "Services without a selector are not tested", "endpointslices"),
	inGroup("crd.antrea.io", "source addresses may differ", "egresses", "externalippools", "ippools"),
	callerResources,
)

// callerResources are the resources that make a controller or the API server connect to a Service.
var callerResources = slices.Concat(
	inGroup("networking.k8s.io", "their backends are not tested", "ingresses"),
	inGroup("gateway.networking.k8s.io", "their backends are not tested",
		"httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"),
	onlyWith("ingresses", inGroup("networking.k8s.io", "their controllers may not be known", "ingressclasses")),
	onlyWith("routes", inGroup("gateway.networking.k8s.io", "the controllers and backends of routes may not be known",
		"gateways", "gatewayclasses", "referencegrants")),
	inGroup("admissionregistration.k8s.io", "the API server's calls are not tested",
		"validatingwebhookconfigurations", "mutatingwebhookconfigurations"),
	inGroup("apiregistration.k8s.io", "the API server's calls are not tested", "apiservices"),
)

// clusterReader lists the objects of a live cluster, and collects them as JSON.
type clusterReader struct {
	*remote.Cluster
	versions map[string][]string             // by group
	served   map[string][]metav1.APIResource // by group and version

	objects    []byte // a stream of JSON, one object a line
	left       []string
	unread     []finding.Finding
	owners     map[string]bool // the UIDs of the owners of Pods
	configMaps map[string]bool // the ConfigMaps that Pods refer to, by namespace/name
	// visit is called with each listed object.
	visit func(*unstructured.Unstructured) error
}

// FromCluster reads from a live cluster the objects that affect connectivity, such as Pods, Services and policies. It
// sends only GET requests.
func FromCluster(ctx context.Context, c *remote.Cluster) (*Set, error) {
	l := &clusterReader{Cluster: c, versions: map[string][]string{}, served: map[string][]metav1.APIResource{},
		owners: map[string]bool{}, configMaps: map[string]bool{}}
	l.visit = l.add
	if err := l.readAll(ctx, resources); err != nil {
		return nil, err
	}
	if err := l.readConfigMaps(ctx); err != nil {
		return nil, err
	}
	return &Set{Files: []lang.Manifest{{Name: clusterName, Data: l.objects}}, Skipped: l.left, Unread: l.unread,
		AllPolicies: true}, nil
}

// Callers reads from a cluster the objects that make a proxy or the API server call a Service: Ingresses, Gateway API
// routes, webhook configurations and APIServices. It also returns the related IngressClasses, GatewayClasses, Gateways
// and ReferenceGrants. The callback restore is called with each object first, and may modify the object.
func Callers(ctx context.Context, c *remote.Cluster, restore func(*unstructured.Unstructured)) (
	all []runtime.Object, err error,
) {
	l := &clusterReader{Cluster: c, versions: map[string][]string{}, served: map[string][]metav1.APIResource{}}
	l.visit = func(o *unstructured.Unstructured) error {
		restore(o)
		size := len(l.objects)
		err := l.add(o)
		if len(l.objects) > size {
			all = append(all, o)
		}
		return err
	}
	err = l.readAll(ctx, callerResources)
	return all, err
}

func (l *clusterReader) readAll(ctx context.Context, resources []resource) error {
	var groups metav1.APIGroupList
	if err := l.discover(ctx, firstRequestTimeout, "/apis", &groups); err != nil {
		return fmt.Errorf("cannot read the cluster at %s: %w", l.Config.Host, err)
	}
	for _, g := range groups.Groups {
		for _, v := range g.Versions {
			l.versions[g.Name] = append(l.versions[g.Name], v.Version)
		}
	}
	var missing, found []string
	for _, r := range resources {
		isNeeded := func(name string) bool { return strings.HasSuffix(name, r.dependsOn) }
		if r.dependsOn != "" && !slices.ContainsFunc(found, isNeeded) {
			continue
		}
		size := len(l.objects)
		name, err := l.read(ctx, r)
		if len(l.objects) > size {
			found = append(found, r.name)
		}
		switch {
		case err == nil:
		case !apierrors.IsForbidden(err):
			return fmt.Errorf("listing %s: %w", name, err)
		case r.ifForbidden == required:
			missing = append(missing, name)
		default:
			l.left = append(l.left, fmt.Sprintf("%s (you may not list them: %s)", name, r.ifForbidden))
			l.unread = append(l.unread, unreadFinding(name, name, "you may not list them"))
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("missing rights: you may not list %s in all namespaces; without them, a blocked "+
			"connection could be shown as working", strings.Join(missing, ", "))
	}
	return nil
}

func (l *clusterReader) discover(ctx context.Context, timeout time.Duration, path string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	data, err := l.Kube.CoreV1().RESTClient().Get().AbsPath(path).SetHeader("Accept", "application/json").DoRaw(ctx)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

// version uses API discovery to find a version in which the API group serves the resource with the given name. It
// returns "" if there is none. For the core group and networking.k8s.io, it always returns "v1".
//
// Discovery is needed because a user with few rights gets Forbidden for a direct request, whether or not the resource
// exists.
func (l *clusterReader) version(ctx context.Context, group, name string) (string, error) {
	if group == "" || group == "networking.k8s.io" { // every cluster has them
		return "v1", nil
	}
	for _, v := range l.versions[group] {
		path := "/apis/" + group + "/" + v
		if _, known := l.served[path]; !known {
			var list metav1.APIResourceList
			if err := l.discover(ctx, requestTimeout, path, &list); err != nil {
				return "", err
			}
			l.served[path] = list.APIResources
		}
		if slices.ContainsFunc(l.served[path], func(r metav1.APIResource) bool { return r.Name == name }) {
			return v, nil
		}
	}
	return "", nil
}

// read fetches the cluster's objects of the API resource r, and adds them to l. It tries the API groups in r.groups in
// order, and skips a group that does not serve the resource or that the user may not list.
//
// qualifiedName has the form RESOURCE.GROUP, and is meant for error messages. The error is Forbidden only if no group
// could be listed. Any other error is returned at once.
func (l *clusterReader) read(ctx context.Context, r resource) (qualifiedName string, refused error) {
	for _, group := range r.groups {
		at := schema.GroupVersionResource{Group: group, Resource: r.name}
		var err error
		if at.Version, err = l.version(ctx, group, r.name); err == nil && at.Version == "" {
			continue
		}
		if err == nil {
			err = l.list(ctx, at)
		}
		qualifiedName = at.GroupResource().String()
		if !apierrors.IsForbidden(err) {
			return qualifiedName, err
		}
		refused = err
	}
	return qualifiedName, refused
}

func (l *clusterReader) list(ctx context.Context, at schema.GroupVersionResource) error {
	for o := (metav1.ListOptions{Limit: pageSize}); ; {
		requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		page, err := l.Dynamic.Resource(at).List(requestCtx, o)
		cancel()
		if apierrors.IsNotFound(err) && o.Continue == "" && at.Resource == "ingresses" {
			return nil // the only resource that is neither discovered nor required
		} else if err != nil {
			return err
		}
		for i := range page.Items {
			if err := l.visit(&page.Items[i]); err != nil {
				return err
			}
		}
		o.Continue = page.GetContinue()
		if o.Continue == "" {
			return nil
		}
	}
}

// add appends the object o to l.objects as a line of JSON. It first removes large fields that do not affect the
// network. It skips ReplicaSets and Jobs that own no Pod, and APIServices without a Service.
func (l *clusterReader) add(o *unstructured.Unstructured) error {
	switch o.GetKind() {
	case "Pod":
		if err := l.recordReferences(o); err != nil {
			return err
		}
	case "ReplicaSet", "Job":
		if !l.owners[string(o.GetUID())] {
			return nil
		}
	case "APIService":
		if service, _, _ := unstructured.NestedFieldNoCopy(o.Object, "spec", "service"); service == nil {
			return nil // the API server itself serves it
		}
	}
	for _, field := range [][]string{
		{"metadata", "managedFields"}, {"metadata", "annotations", corev1.LastAppliedConfigAnnotation},
		{"status", "images"}, {"binaryData"},
	} {
		unstructured.RemoveNestedField(o.Object, field...)
	}
	data, err := json.Marshal(o.Object)
	l.objects = append(append(l.objects, data...), '\n')
	if len(l.objects) > manifest.MaxBytes {
		return manifest.ErrTooLarge
	}
	return err
}

// recordReferences adds the owners of the Pod o to l.owners. Unless the Pod has finished, it also adds the ConfigMaps
// that the Pod uses to l.configMaps.
func (l *clusterReader) recordReferences(o *unstructured.Unstructured) error {
	var pod corev1.Pod
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(o.Object, &pod); err != nil {
		return fmt.Errorf("reading Pod %s/%s: %w", o.GetNamespace(), o.GetName(), err)
	}
	for _, owner := range pod.OwnerReferences {
		l.owners[string(owner.UID)] = true
	}
	if pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed {
		return nil
	}
	use := func(name string) {
		if name != "" && name != "kube-root-ca.crt" { // nearly every Pod mounts that certificate
			l.configMaps[pod.Namespace+"/"+name] = true
		}
	}
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		for _, e := range c.Env {
			if e.ValueFrom != nil && e.ValueFrom.ConfigMapKeyRef != nil {
				use(e.ValueFrom.ConfigMapKeyRef.Name)
			}
		}
		for _, e := range c.EnvFrom {
			if e.ConfigMapRef != nil {
				use(e.ConfigMapRef.Name)
			}
		}
	}
	for _, v := range pod.Spec.Volumes {
		if v.ConfigMap != nil {
			use(v.ConfigMap.Name)
		}
		for i := 0; v.Projected != nil && i < len(v.Projected.Sources); i++ {
			if m := v.Projected.Sources[i].ConfigMap; m != nil {
				use(m.Name)
			}
		}
	}
	return nil
}

// readConfigMaps gets the ConfigMaps that Pods refer to. It gets them one by one, so that no other ConfigMaps are read.
func (l *clusterReader) readConfigMaps(ctx context.Context) error {
	configMaps := l.Dynamic.Resource(corev1.SchemeGroupVersion.WithResource("configmaps"))
	var refused []string
	for _, key := range slices.Sorted(maps.Keys(l.configMaps)) {
		namespace, name, _ := strings.Cut(key, "/")
		requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		m, err := configMaps.Namespace(namespace).Get(requestCtx, name, metav1.GetOptions{})
		cancel()
		if err == nil {
			err = l.add(m)
		}
		switch {
		case apierrors.IsForbidden(err):
			refused = append(refused, escape.Line(key))
		case err != nil && !apierrors.IsNotFound(err):
			return fmt.Errorf("getting ConfigMap %s: %w", key, err)
		}
	}
	if len(refused) > 0 {
		l.unread = append(l.unread, unreadFinding("a ConfigMap that Pods use", "configmaps", "you may not get it"))
		l.left = append(l.left, fmt.Sprintf("configmaps %s (you may not get them: the Services that they name are "+
			"unknown)", summarizeNames(refused)))
	}
	return nil
}
