//go:build linux

package incluster

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/serviceip"
	"towtank/internal/remote"
	"towtank/sim/kube"
)

// pushedKinds are the kinds that are copied from the scenario's simulated Kubernetes to the real cluster, in order of
// creation. They are deleted in reverse order. Workloads such as Deployments are not copied: the simulator creates
// their Pods, and the Pods are copied.
var pushedKinds = []kube.Kind{
	kube.KindNamespace, kube.KindExternalIPPool, kube.KindIPPool, kube.KindEgress, kube.KindService, kube.KindEndpoints,
	kube.KindEndpointSlice, kube.KindNetworkPolicy, kube.KindClusterNetworkPolicy, kube.KindPod,
}

// object is an API object of the scenario, translated to the form in which it is written to the real cluster.
type object struct {
	kind            kube.Kind
	namespace, name string // in the real cluster
	uid             types.UID
	content         map[string]any // the object without its status
	status          map[string]any // set only if the scenario writes the status
	terminating     bool           // a Pod that should stay in the state Terminating
}

func (o *object) String() string {
	return strings.TrimPrefix(fmt.Sprintf("%s %s/%s", o.kind, o.namespace, o.name), "/")
}

// resourceOf returns the group, version and resource under which the cluster serves a kind. For ClusterNetworkPolicy,
// the version is empty if the cluster lacks that kind.
func (t *Site) resourceOf(kind kube.Kind) schema.GroupVersionResource {
	if kind == kube.KindClusterNetworkPolicy {
		return kind.Resource().WithVersion(t.policyVersion)
	}
	_, version, found := strings.Cut(kind.APIVersion(), "/")
	if !found {
		version = kind.APIVersion()
	}
	return kind.Resource().WithVersion(version)
}

func (t *Site) serves(kind kube.Kind) bool { return t.resourceOf(kind).Version != "" }

func (t *tank) client(o *object) dynamic.ResourceInterface {
	r := t.Dynamic.Resource(t.resourceOf(o.kind))
	if o.namespace == "" {
		return r
	}
	return r.Namespace(o.namespace)
}

// pushTimeout limits one call of tank.push, which copies the scenario's changes to the real cluster. It allows for
// waiting until a deleted object is gone before the object is created again. It also limits the reading of Events.
const pushTimeout = 60 * time.Second

// push creates, patches and deletes objects in the real cluster, so that the cluster matches the scenario's simulated
// Kubernetes (t.model). The caller must hold t.mu.
func (t *tank) push() {
	if t.model.Version() == t.version {
		return
	}
	t.version = t.model.Version()
	ctx, cancel := context.WithTimeout(context.Background(), pushTimeout)
	defer cancel()
	wanted := map[string]*object{}
	var order []string
	for _, kind := range pushedKinds {
		for _, x := range t.model.List(kind) {
			o, err := t.desiredObject(kind, x)
			if err != nil {
				t.recordProblemLocked(err)
			}
			if o != nil {
				key := o.String()
				wanted[key] = o
				order = append(order, key)
			}
		}
	}
	for _, kind := range slices.Backward(pushedKinds) {
		for _, key := range slices.Sorted(maps.Keys(t.pushed)) {
			if old := t.pushed[key]; old.kind == kind && (wanted[key] == nil || wanted[key].uid != old.uid) {
				delete(t.pushed, key)
				t.recordProblemLocked(t.deleteObject(ctx, old, nil))
			}
		}
	}
	before := t.refused
	t.refused = nil
	for _, key := range order {
		if err := t.write(ctx, t.pushed[key], wanted[key]); err != nil {
			err = fmt.Errorf("the API server refused %s: %w", key, err)
			t.refused = append(t.refused, err.Error())
			if !slices.Contains(before, err.Error()) {
				t.recordProblemLocked(err)
			}
			continue
		}
		t.pushed[key] = wanted[key]
	}
}

func (t *tank) deleteObject(ctx context.Context, o *object, grace *int64) error {
	if o.terminating && grace == nil {
		grace = new(int64(0))
		t.releaseLock(o)
	}
	err := t.client(o).Delete(ctx, o.name, metav1.DeleteOptions{GracePeriodSeconds: grace})
	if isNotFound(err) {
		return nil
	}
	return err
}

func isNotFound(err error) bool { return apierrors.IsNotFound(err) }

// terminatingGraceSeconds is the grace period of a Pod that a scenario marks as terminating. It is long enough for the
// Pod to stay until the scenario deletes it.
const terminatingGraceSeconds = 3600

// These shell scripts control when a terminating Pod exits. A kubelet that has begun a long grace period keeps waiting
// even after a forced deletion, so the container has to exit by itself.
//
// exitWhenUnlockedScript wraps the container's command. After SIGTERM, it waits for a file lock, and exits a second
// later. holdLockScript holds that lock until its standard input closes, which also happens if this program is killed.
const (
	exitWhenUnlockedScript = `trap 'flock / sleep 1; exit' TERM; "$@" & wait`
	holdLockScript         = `flock --shared / sh -c 'echo locked; cat'`
)

// keepRunning makes the container of the Pod o survive SIGTERM until releaseLock is called. It does so by holding a
// file lock in the container (see holdLockScript). It has no effect on other kinds of object, or on a Pod that is not
// running.
func (t *tank) keepRunning(o *object) {
	if o.kind != kube.KindPod {
		return
	}
	in, out, err := t.reach.Exec(o.namespace, o.name, "sh", "-c", holdLockScript)
	if err == nil {
		_, _ = out.ReadString('\n') // wait until it has the lock, or has exited
		t.helpers[o.String()] = in
	}
}

func (t *tank) releaseLock(o *object) {
	if lock := t.helpers[o.String()]; lock != nil {
		delete(t.helpers, o.String())
		t.recordProblemLocked(lock.Close())
	}
}

// write creates or updates the object o in the real cluster. oldObject is the version that was written before, or nil
// for a new object. An update patches only the fields that changed, because controllers may own other fields. If o is a
// Pod that the scenario has just marked as terminating, write deletes the Pod with a long grace period.
func (t *tank) write(ctx context.Context, oldObject, o *object) error {
	client := t.client(o)
	if oldObject == nil {
		tree := runtime.DeepCopyJSON(o.content)
		tree["apiVersion"] = t.resourceOf(o.kind).GroupVersion().String()
		tree["kind"] = string(o.kind)
		began := time.Now()
		for {
			_, err := client.Create(ctx, &unstructured.Unstructured{Object: tree}, metav1.CreateOptions{})
			if err == nil {
				break
			}
			retry := apierrors.IsAlreadyExists(err) || (isAllocated(err) && time.Since(began) < allocationRetryTimeout)
			if !retry || ctx.Err() != nil {
				return err
			}
			time.Sleep(200 * time.Millisecond) // an old object with this name or address is still being deleted
		}
		if o.kind == kube.KindNamespace {
			if err := t.createServiceAccount(ctx, o.name); err != nil {
				return err
			}
		}
		oldObject = &object{content: o.content}
	}
	if change := mergePatch(oldObject.content, o.content); len(change) > 0 {
		if err := patch(ctx, client, o.name, change); err != nil {
			return err
		}
	}
	if change := mergePatch(oldObject.status, o.status); len(change) > 0 {
		if err := patch(ctx, client, o.name, map[string]any{"status": change}, "status"); err != nil {
			return err
		}
	}
	if o.terminating && !oldObject.terminating {
		t.keepRunning(o)
		return t.deleteObject(ctx, o, new(int64(terminatingGraceSeconds)))
	}
	return nil
}

// allocationRetryTimeout is how long the creation of a Service is retried while its ClusterIP or node port is still
// allocated to a Service of the previous run. Scenarios specify these values, so the cluster cannot choose others.
const allocationRetryTimeout = 10 * time.Second

// isAllocated reports whether err means that another Service has the ClusterIP or the node port. The API server reveals
// this only in the message text.
func isAllocated(err error) bool {
	return apierrors.IsInvalid(err) && strings.Contains(err.Error(), "already allocated")
}

// createServiceAccount creates the ServiceAccount of the test Pods (remote.Account) in the given namespace.
func (t *tank) createServiceAccount(ctx context.Context, namespace string) error {
	account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: remote.Account}}
	_, err := t.Kube.CoreV1().ServiceAccounts(namespace).Create(ctx, account, metav1.CreateOptions{})
	return err
}

func patch(ctx context.Context, c dynamic.ResourceInterface, name string, change map[string]any, sub ...string) error {
	data, err := json.Marshal(change)
	if err != nil {
		return err
	}
	_, err = c.Patch(ctx, name, types.MergePatchType, data, metav1.PatchOptions{}, sub...)
	return err
}

// mergePatch returns the JSON merge patch (RFC 7396) that turns the first object into the second.
func mergePatch(from, to map[string]any) map[string]any {
	out := map[string]any{}
	for k := range from {
		if _, stays := to[k]; !stays {
			out[k] = nil
		}
	}
	for k, v := range to {
		old, was := from[k].(map[string]any)
		now, is := v.(map[string]any)
		switch {
		case was && is:
			if d := mergePatch(old, now); len(d) > 0 {
				out[k] = d
			}
		case !reflect.DeepEqual(from[k], v):
			out[k] = v
		}
	}
	return out
}

// desiredObject translates the scenario's object x into the form that is written to the real cluster. It prefixes
// Namespaces and cluster-scoped names with the name of this scenario run, and limits selectors to the run's Namespaces.
// It makes Pods run the test container.
//
// It returns nil for objects that are not copied: EndpointSlices that a controller manages, and Pods without a known
// node.
func (t *tank) desiredObject(kind kube.Kind, x runtime.Object) (*object, error) {
	x = x.DeepCopyObject()
	m := x.(metav1.Object)
	o := &object{kind: kind, uid: m.GetUID(), name: t.run + "-" + m.GetName()}
	if kind.Namespaced() {
		o.namespace, o.name = t.run+"-"+m.GetNamespace(), m.GetName()
	}
	var status any
	switch x := x.(type) {
	case *corev1.Namespace:
		delete(x.Labels, corev1.LabelMetadataName)
		m.SetLabels(withLabels(x.Labels, "pod-security.kubernetes.io/enforce", "privileged"))
		x.Spec = corev1.NamespaceSpec{}
	case *corev1.Service:
		if x.Spec.Type == corev1.ServiceTypeLoadBalancer {
			x.Spec.LoadBalancerClass = new("towtank.io/scenario") // other controllers then ignore it
			status = &x.Status
		}
	case *discoveryv1.EndpointSlice:
		if x.Labels[discoveryv1.LabelManagedBy] != "" {
			return nil, nil // the cluster's controllers create their own slices
		}
		for i := range x.Endpoints {
			t.toRealNodeName(x.Endpoints[i].NodeName)
		}
	case *v1beta1.Egress:
		// an Egress without either selector selects nothing, and must stay that way
		if a := &x.Spec.AppliedTo; a.PodSelector != nil || a.NamespaceSelector != nil {
			a.NamespaceSelector = t.limitToRun(a.NamespaceSelector)
		}
		if x.Spec.ExternalIPPool != "" {
			x.Spec.ExternalIPPool = t.run + "-" + x.Spec.ExternalIPPool
		}
		for i := range x.Spec.ExternalIPPools {
			x.Spec.ExternalIPPools[i] = t.run + "-" + x.Spec.ExternalIPPools[i]
		}
	case *networkingv1.NetworkPolicy:
		t.policyOfRun(&x.Spec)
	case *policyv1beta1.ClusterNetworkPolicy:
		if err := t.clusterPolicyOfRun(&x.Spec); err != nil {
			return nil, err
		}
	case *v1beta1.ExternalIPPool:
		selector, err := t.nodesMatching(&x.Spec.NodeSelector)
		if err != nil {
			return nil, err
		}
		x.Spec.NodeSelector = *selector
	case *corev1.Pod:
		if x.Spec.NodeName == "" || t.node(x.Spec.NodeName) == nil {
			return nil, nil // no node runs it
		}
		o.terminating = x.DeletionTimestamp != nil
		t.usePeerContainer(x)
	}
	tree, err := runtime.DefaultUnstructuredConverter.ToUnstructured(x)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o, err)
	}
	all := map[string]any{runLabel: t.run}
	for k, v := range m.GetLabels() {
		all[k] = v
	}
	meta := map[string]any{"name": o.name, "labels": all}
	if o.namespace != "" {
		meta["namespace"] = o.namespace
	}
	if a := m.GetAnnotations(); len(a) > 0 {
		list := map[string]any{}
		for k, v := range a {
			if k == v1beta1.AnnotationIPPools || k == serviceip.PoolAnnotation { // names of pools
				v = t.run + "-" + strings.ReplaceAll(v, ",", ","+t.run+"-")
			}
			list[k] = v
		}
		meta["annotations"] = list
	}
	tree["metadata"] = meta
	delete(tree, "status")
	o.content = tree
	if status != nil {
		if o.status, err = runtime.DefaultUnstructuredConverter.ToUnstructured(status); err != nil {
			return nil, fmt.Errorf("%s: %w", o, err)
		}
	}
	return o, nil
}

func withLabels(of map[string]string, key, value string) map[string]string {
	out := map[string]string{key: value}
	maps.Copy(out, of)
	return out
}

// toRealNodeName replaces *name, the scenario's name for a node, with the name of the real node. It leaves nil and
// unknown names alone.
func (t *tank) toRealNodeName(name *string) {
	if name != nil && t.node(*name) != nil {
		*name = t.node(*name).name
	}
}

// limitToRun modifies the Namespace selector s so that it matches only the Namespaces of this scenario run. It also
// adds the run's name prefix to any Namespace names in the selector. It returns s, or a new selector if s is nil.
func (t *tank) limitToRun(s *metav1.LabelSelector) *metav1.LabelSelector {
	if s == nil {
		s = &metav1.LabelSelector{}
	}
	named := func(v string) string { return t.run + "-" + v }
	if v, ok := s.MatchLabels[corev1.LabelMetadataName]; ok {
		s.MatchLabels[corev1.LabelMetadataName] = named(v)
	}
	for i := range s.MatchExpressions {
		if e := &s.MatchExpressions[i]; e.Key == corev1.LabelMetadataName {
			for j := range e.Values {
				e.Values[j] = named(e.Values[j])
			}
		}
	}
	s.MatchLabels = withLabels(s.MatchLabels, runLabel, t.run)
	return s
}

// nodesMatching translates the scenario's node selector s for the real cluster. The labels that a scenario sets exist
// only on its simulated Nodes. So nodesMatching evaluates s against the simulated Nodes, and returns a selector that
// lists the corresponding real nodes by hostname.
func (t *tank) nodesMatching(s *metav1.LabelSelector) (*metav1.LabelSelector, error) {
	match, err := metav1.LabelSelectorAsSelector(s)
	if err != nil {
		return nil, err
	}
	values := []string{t.run} // matches no node; the operator In needs at least one value
	for _, x := range t.model.List(kube.KindNode) {
		if n := x.(*corev1.Node); match.Matches(labels.Set(n.Labels)) {
			values = append(values, t.node(n.Name).hostname)
		}
	}
	return &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{{
		Key: corev1.LabelHostname, Operator: metav1.LabelSelectorOpIn, Values: values,
	}}}, nil
}

// readinessGate is the Pod readiness gate through which the scenario controls whether a Pod is ready.
const readinessGate corev1.PodConditionType = "towtank.io/scenario"

// usePeerContainer replaces the spec of the scenario's Pod x with the spec of a real test Pod, in which towtank-peer
// can run. The new spec is bound to the real node that stands for the Pod's node. It keeps the declared ports,
// hostNetwork, hostname and subdomain, and adds readinessGate.
func (t *tank) usePeerContainer(x *corev1.Pod) {
	ports := []corev1.ContainerPort{}
	for _, p := range kube.ServedPorts(x) {
		ports = append(ports, corev1.ContainerPort{Name: p.Name, ContainerPort: int32(p.Port), Protocol: p.Protocol})
	}
	p := remote.PodOn(t.node(x.Spec.NodeName).name, x.Name, t.image, staleAfter)
	p.Spec.HostNetwork = x.Spec.HostNetwork
	p.Spec.ReadinessGates = []corev1.PodReadinessGate{{ConditionType: readinessGate}}
	p.Spec.Subdomain = x.Spec.Subdomain
	p.Spec.Hostname = x.Spec.Hostname
	c := &p.Spec.Containers[0]
	c.Ports = ports
	c.Command = append([]string{"sh", "-c", exitWhenUnlockedScript, "sh"}, c.Command...)
	x.Spec = p.Spec
}

// addressesOf returns the IPv4 addresses among the given Pod IPs.
func addressesOf(list []corev1.PodIP) (out []netip.Addr) {
	for _, p := range list {
		if ip, err := netip.ParseAddr(p.IP); err == nil && ip.Is4() {
			out = append(out, ip)
		}
	}
	return out
}
