package shell

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metainternalversion "k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	policyv1beta1 "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
)

// WatchPolicies starts the reflector for ClusterNetworkPolicies. If client is nil, the loop is told that there are no
// such policies. The returned function implements agent.Seams.WatchPeers: it starts or stops the watch of all Pods in
// the cluster.
func (c *Cluster) WatchPolicies(ctx context.Context, client dynamic.Interface) (watchPeers func(on bool)) {
	c.startReflector(ctx, boundary.KindClusterNetworkPolicy, &clusterPolicySource{c: c, ctx: ctx, client: client},
		&unstructured.Unstructured{})
	return func(on bool) {
		c.WatchPeersIn(ctx, nil)
		if on {
			c.WatchPeersIn(ctx, []string{metav1.NamespaceAll})
		}
	}
}

// peersPerPage is the page size with which listPeers lists the Pods of all nodes. It limits how many whole Pods are in
// memory at once.
const peersPerPage = 500

// listPeers lists the Pods of a namespace, page by page. It is used if the API server cannot stream lists. To save
// memory, it strips the unused fields from the Pods of each page before it reads the next page.
//
// It always requests the newest resource version. With the version "0", which the reflector may request, the API
// server would ignore the page size.
func listPeers(ctx context.Context, c *Cluster, namespace string) (runtime.Object, error) {
	all := &metainternalversion.List{}
	for next := (metav1.ListOptions{Limit: peersPerPage}); ; {
		page, err := c.kube.CoreV1().Pods(namespace).List(ctx, next)
		if err != nil {
			return nil, err
		}
		for i := range page.Items {
			all.Items = append(all.Items, slimPeerPod(&page.Items[i]))
		}
		if page.Continue == "" {
			all.ResourceVersion = page.ResourceVersion // all pages have the same
			return all, nil
		}
		next.Continue = page.Continue
	}
}

// kindRetryInterval is how long the agent waits before it checks again whether the ClusterNetworkPolicy CRD is
// installed.
const kindRetryInterval = 30 * time.Second

// clusterPolicySource lists and watches ClusterNetworkPolicies in the newest API version that the server has. Their CRD
// is not part of Kubernetes or Towtank, so it may be installed at any time, or never.
type clusterPolicySource struct {
	c      *Cluster
	ctx    context.Context
	client dynamic.Interface
	served *watchOpener // for the version found by the last List; nil if none
}

func (p *clusterPolicySource) List(o metav1.ListOptions) (runtime.Object, error) {
	p.served = nil
	for _, version := range []string{"v1beta1", "v1alpha2"} {
		if p.client == nil {
			break
		}
		r := p.client.Resource(schema.GroupVersionResource{
			Group: policyv1beta1.GroupName, Version: version, Resource: "clusternetworkpolicies"})
		list, err := retryUntilAnswered(p.ctx, p.c.outage, boundary.KindClusterNetworkPolicy,
			func() (runtime.Object, error) { return r.List(p.ctx, withCurrentVersion(o)) })
		if !apierrors.IsNotFound(err) {
			p.c.Lacks.noteList(boundary.KindClusterNetworkPolicy, err)
			p.served = &watchOpener{
				kind: boundary.KindClusterNetworkPolicy, outage: p.c.outage, watch: r.Watch,
				list: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return r.List(ctx, o) },
			}
			return list, err
		}
	}
	p.c.Lacks.noteList(boundary.KindClusterNetworkPolicy, nil) // the CRD is optional
	return &unstructured.UnstructuredList{}, nil
}

func (p *clusterPolicySource) Watch(o metav1.ListOptions) (watch.Interface, error) {
	if p.served != nil {
		return p.served.open(p.ctx, o)
	}
	select {
	case <-p.ctx.Done():
	case <-time.After(kindRetryInterval):
	}
	// makes the reflector list again, silently
	return nil, apierrors.NewResourceExpired("the kind may be installed by now")
}

// IsWatchListSemanticsUnSupported makes the reflector start with List, which finds the served API version.
func (*clusterPolicySource) IsWatchListSemanticsUnSupported() bool { return true }

var _ cache.ListerWatcher = (*clusterPolicySource)(nil)

// clusterPolicy converts the unstructured object to a typed ClusterNetworkPolicy. The API versions v1alpha2 and v1beta1
// have the same schema. A conversion error is ignored, and leaves the policy only partly filled in.
func clusterPolicy(u *unstructured.Unstructured) object {
	cnp := &policyv1beta1.ClusterNetworkPolicy{}
	_ = runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, cnp)
	return cnp
}

// slimPeerPod returns a copy of pod with only the fields that network policies need.
func slimPeerPod(pod *corev1.Pod) object {
	withPorts := func(all []corev1.Container) (some []corev1.Container) {
		for i := range all {
			if c := &all[i]; len(c.Ports) > 0 {
				some = append(some, corev1.Container{Ports: c.Ports, RestartPolicy: c.RestartPolicy})
			}
		}
		return some
	}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: pod.Name, Namespace: pod.Namespace, UID: pod.UID,
			ResourceVersion: pod.ResourceVersion, Labels: pod.Labels, DeletionTimestamp: pod.DeletionTimestamp},
		Spec: corev1.PodSpec{NodeName: pod.Spec.NodeName, HostNetwork: pod.Spec.HostNetwork,
			Containers: withPorts(pod.Spec.Containers), InitContainers: withPorts(pod.Spec.InitContainers)},
		Status: corev1.PodStatus{Phase: pod.Status.Phase, PodIP: pod.Status.PodIP, PodIPs: pod.Status.PodIPs},
	}
}
