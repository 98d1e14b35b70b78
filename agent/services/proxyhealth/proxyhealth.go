// Package proxyhealth decides when /healthz on kube-proxy's health port asks load balancers to stop using a node. The
// agent's HTTP server and the simulator's model of that server share it.
package proxyhealth

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// autoscalerRemovalTaint marks a Node that the cluster autoscaler is about to remove.
const autoscalerRemovalTaint = "ToBeDeletedByClusterAutoscaler"

// WhyLeaving returns the reason why the node is about to leave the cluster (KEP-3836). It returns "" if the node stays,
// or is nil.
func WhyLeaving(node *corev1.Node) string {
	isRemoval := func(t corev1.Taint) bool { return t.Key == autoscalerRemovalTaint }
	switch {
	case node == nil:
		return ""
	case node.DeletionTimestamp != nil:
		return "this Node is being deleted"
	case slices.ContainsFunc(node.Spec.Taints, isRemoval):
		return "the cluster autoscaler is about to remove this node"
	}
	return ""
}
