package rollout

import (
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"towtank/lib/lists"
	"towtank/sim/kube"
)

// addSpareNodes ensures that each node with a Pod of the workload has a counterpart with the same labels and without
// such a Pod. Otherwise new Pods would start on nodes that the balancer has already accepted. If the input has Nodes,
// addSpareNodes adds none, and only reports the shortage as an assumption.
func (r *runner) addSpareNodes(w *workload) error {
	pods := r.podsOf(w)
	var occupied, free []*corev1.Node
	hasGivenNodes := false
	for _, o := range r.world.Kube.List(kube.KindNode) {
		n := o.(*corev1.Node)
		hasGivenNodes = hasGivenNodes || r.plan.Objects["Node "+n.Name] != nil
		if slices.ContainsFunc(pods, func(pod *corev1.Pod) bool { return pod.Spec.NodeName == n.Name }) {
			occupied = append(occupied, n)
		} else {
			free = append(free, n)
		}
	}
	if hasGivenNodes {
		if len(free) < len(occupied) {
			r.report.Assumed = lists.Union(r.report.Assumed, "no node joins during the restart of "+r.inputName(w)+
				". Its Pods may need a longer minReadySeconds on new nodes")
		}
		return nil
	}
	for _, n := range occupied {
		labels := sharedLabels(n)
		i := slices.IndexFunc(free, func(other *corev1.Node) bool { return maps.Equal(sharedLabels(other), labels) })
		if i >= 0 {
			free = slices.Delete(free, i, i+1)
			continue
		}
		if _, err := r.world.JoinNode(kube.NodeConfig{Name: r.unusedNodeName(), Labels: labels}); err != nil {
			return fmt.Errorf("adding a spare node for %s: %w", w.id(), err)
		}
	}
	return r.settle()
}

// sharedLabels returns the labels of a node without its host name.
func sharedLabels(n *corev1.Node) map[string]string {
	labels := maps.Clone(n.Labels)
	delete(labels, corev1.LabelHostname)
	return labels
}

func (r *runner) unusedNodeName() string {
	for i := len(r.world.Nodes()) + 1; ; i++ {
		if name := fmt.Sprint("n", i); r.world.Node(name) == nil {
			return name
		}
	}
}
