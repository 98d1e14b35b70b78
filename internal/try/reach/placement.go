package reach

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/sim/kube"
)

// placement says what decides the node of a Pod.
type placement int

const (
	placed    placement = iota // the input names its node
	onEach                     // it is of a DaemonSet
	attracted                  // it asks to be near other Pods
	chosen                     // it asks for some nodes
	floating                   // the simulated scheduler has chosen freely
)

func (c *cluster) placementOf(p *pod) placement {
	if c.Plan == nil || p.Pod == nil || c.Plan.Placed["Pod "+p.name] || c.Plan.Placed[p.object()] {
		return placed
	}
	switch a := p.Spec.Affinity; {
	case strings.HasPrefix(p.object(), string(kube.KindDaemonSet)+" "):
		return onEach
	case a != nil && a.PodAffinity != nil && len(a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution) > 0:
		return attracted
	case a != nil && a.NodeAffinity != nil && a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil:
		return chosen
	}
	for label := range p.Spec.NodeSelector {
		if label != corev1.LabelOSStable && label != corev1.LabelArchStable {
			return chosen
		}
	}
	return floating
}

// takesPods reports whether the scheduler may put any Pod on a node.
func takesPods(n *corev1.Node) bool {
	return !n.Spec.Unschedulable && !slices.ContainsFunc(n.Spec.Taints,
		func(t corev1.Taint) bool { return t.Effect != corev1.TaintEffectPreferNoSchedule })
}

// sharesNode reports whether the input puts two Pods on one node, and not merely the simulated scheduler.
func sharesNode(a, b *pod) bool {
	return a.node == b.node &&
		(a.placement == onEach || b.placement == onEach || a.placement == placed && b.placement == placed)
}
