package model

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// Placement describes what determines the node on which a Pod runs.
type Placement int

// These are the ways in which the node of a Pod may be determined.
const (
	Placed          Placement = iota // the input names the Pod's node
	onEveryNode                      // the Pod belongs to a DaemonSet
	HasPodAffinity                   // the Pod has a required podAffinity
	nodeConstrained                  // the Pod has a nodeSelector or a required nodeAffinity
	Unconstrained                    // the simulated scheduler was free to choose any node
)

func (c *Cluster) placementOf(p *Pod) Placement {
	if c.Plan == nil || p.Pod == nil || p.Input.HasFixedNode {
		return Placed
	}
	switch a := p.Spec.Affinity; {
	case strings.HasPrefix(p.Object(), string(kube.KindDaemonSet)+" "):
		return onEveryNode
	case a != nil && a.PodAffinity != nil && len(a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0:
		return HasPodAffinity
	case a != nil && a.NodeAffinity != nil && a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil:
		return nodeConstrained
	}
	for label := range p.Spec.NodeSelector {
		if label != corev1.LabelOSStable && label != corev1.LabelArchStable {
			return nodeConstrained
		}
	}
	return Unconstrained
}

// acceptsAnyPod reports whether n is schedulable and has no taint other than PreferNoSchedule.
func acceptsAnyPod(n *corev1.Node) bool {
	return !n.Spec.Unschedulable && !slices.ContainsFunc(n.Spec.Taints,
		func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
}

// SharesNode reports whether the two Pods run on the same node because the input manifests require it, rather than by
// the choice of the simulated scheduler. That is the case if one Pod belongs to a DaemonSet, or if the input names the
// node of both.
func SharesNode(a, b *Pod) bool {
	return a.Node == b.Node &&
		(a.Placement == onEveryNode || b.Placement == onEveryNode || (a.Placement == Placed && b.Placement == Placed))
}
