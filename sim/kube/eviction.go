package kube

import (
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// This file has what happens to Pods when their node or their Namespace goes away.

// DrainNode cordons a node and deletes its Pods gracefully, as kubectl drain --force --ignore-daemonsets does. Static
// Pods and DaemonSet Pods stay.
func (c *Cluster) DrainNode(name string) error {
	defer c.finishWrite()
	if err := mutate(c, KindNode, name, func(n *corev1.Node) { n.Spec.Unschedulable = true }); err != nil {
		return err
	}
	c.evict(name)
	return nil
}

// ShutDownNode begins a graceful node shutdown: the Node gets the condition Ready=False, and its Pods become unready.
// The Pods terminate, except static Pods and DaemonSet Pods, which stand for the critical Pods that a kubelet stops
// last. Unlike in Kubernetes, the Pods are deleted instead of remaining as failed Pods.
func (c *Cluster) ShutDownNode(name string) error {
	defer c.finishWrite()
	if err := c.reportReadiness(name, kubeletShuttingDown); err != nil {
		return err
	}
	c.evict(name)
	return nil
}

// evict gracefully deletes the Pods on a node, except static Pods and DaemonSet Pods.
func (c *Cluster) evict(node string) {
	for _, key := range c.index.podsByNode[node].sorted() {
		pod, _ := get[*corev1.Pod](c, KindPod, key)
		owner := metav1.GetControllerOfNoCopy(pod)
		if pod.Annotations[corev1.MirrorPodAnnotationKey] == "" &&
			(owner == nil || owner.Kind != string(KindDaemonSet)) {
			c.removeGracefully(c.tables[KindPod], pod)
		}
	}
}

// RemoveNode immediately deletes a Node, if it exists, and all its Pods. In a real cluster, the cloud controller and
// the Pod garbage collector do this after a machine is removed.
func (c *Cluster) RemoveNode(name string) {
	defer c.finishWrite()
	if node, ok := c.tables[KindNode].objects[name]; ok {
		c.remove(c.tables[KindNode], node)
	}
	for _, key := range c.index.podsByNode[name].sorted() {
		c.remove(c.tables[KindPod], c.tables[KindPod].objects[key])
	}
}

// TerminateNamespace deletes a Namespace in the order that Kubernetes 1.34 uses (KEP-5080). The Namespace rejects new
// objects, and its Pods terminate. The other objects in the Namespace, such as policies, stay until the last Pod is
// gone.
func (c *Cluster) TerminateNamespace(name string) error {
	defer c.finishWrite()
	if slices.Contains(protectedNamespaces, name) {
		return errProtectedNamespace(name)
	}
	err := mutate(c, KindNamespace, name, func(ns *corev1.Namespace) {
		if ns.DeletionTimestamp == nil {
			ns.DeletionTimestamp = new(c.now())
			ns.Status.Phase = corev1.NamespaceTerminating
		}
	})
	if err != nil {
		return err
	}
	for _, pod := range c.podsIn(name) {
		c.removeGracefully(c.tables[KindPod], pod)
	}
	return nil
}

func errProtectedNamespace(namespace string) error {
	return apierrors.NewForbidden(kindByName[KindNamespace].resource(), namespace,
		errors.New("this namespace may not be deleted"))
}

func (c *Cluster) podsIn(namespace string) (pods []object) {
	t := c.tables[KindPod]
	for _, key := range t.keys() {
		if pod := t.objects[key]; pod.GetNamespace() == namespace {
			pods = append(pods, pod)
		}
	}
	return pods
}

// indexNamespace records in the index whether the Namespace ns is terminating. A deleted Namespace does not count as
// terminating. Nothing is recorded if the Cluster mirrors a real cluster, because the real control plane then finalizes
// Namespaces.
func (c *Cluster) indexNamespace(ns *corev1.Namespace, deleted bool) {
	delete(c.index.terminatingNamespaces, ns.Name)
	if !deleted && c.following == nil && ns.DeletionTimestamp != nil && ns.Status.Phase == corev1.NamespaceTerminating {
		c.index.terminatingNamespaces[ns.Name] = struct{}{}
	}
}

// isNamespaceTerminating reports whether the namespace is terminating, and therefore rejects new objects.
func (c *Cluster) isNamespaceTerminating(namespace string) bool {
	_, closing := c.index.terminatingNamespaces[namespace]
	return closing
}

// finishNamespaces deletes the terminating Namespaces that have no Pods left, and reports whether there were any.
func (c *Cluster) finishNamespaces() (worked bool) {
	if len(c.index.terminatingNamespaces) == 0 {
		return false
	}
	t := c.tables[KindNamespace]
	for _, name := range c.index.terminatingNamespaces.sorted() {
		if len(c.podsIn(name)) == 0 && c.delete(t, t.objects[name]) == nil {
			worked = true
		}
	}
	return worked
}
