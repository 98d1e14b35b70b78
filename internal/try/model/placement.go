package model

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// Placement says what decides the node of a Pod.
type Placement int

const (
	Placed          Placement = iota // the input names its node
	onEveryNode                      // it is of a DaemonSet
	Attracted                        // it asks to be near other Pods
	nodeConstrained                  // it asks for some nodes
	Floating                         // the simulated scheduler has chosen freely
)

func (c *Cluster) placementOf(p *Pod) Placement {
	if c.Plan == nil || p.Pod == nil || p.Input.Placed {
		return Placed
	}
	switch a := p.Spec.Affinity; {
	case strings.HasPrefix(p.Object(), string(kube.KindDaemonSet)+" "):
		return onEveryNode
	case a != nil && a.PodAffinity != nil && len(a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0:
		return Attracted
	case a != nil && a.NodeAffinity != nil && a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil:
		return nodeConstrained
	}
	for label := range p.Spec.NodeSelector {
		if label != corev1.LabelOSStable && label != corev1.LabelArchStable {
			return nodeConstrained
		}
	}
	return Floating
}

// acceptsAnyPod reports whether the scheduler may put any Pod on a node.
func acceptsAnyPod(n *corev1.Node) bool {
	return !n.Spec.Unschedulable && !slices.ContainsFunc(n.Spec.Taints,
		func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
}

// SharesNode reports whether the input puts two Pods on one node, and not merely the simulated scheduler.
func SharesNode(a, b *Pod) bool {
	return a.Node == b.Node &&
		(a.Placement == onEveryNode || b.Placement == onEveryNode || (a.Placement == Placed && b.Placement == Placed))
}
