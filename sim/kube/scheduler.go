package kube

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/utils/ptr"
)

// schedulePods binds each unbound Pod to the best feasible node; see nodeFilter and bestNode. It marks Pods that fit on
// no node as unschedulable. It skips Pods that are terminating, that have schedulingGates, or that the callback
// Following.Schedules rejects.
func (c *Cluster) schedulePods() {
	var waiting []*corev1.Pod
	for _, key := range c.index.unboundPods.sorted() {
		if pod, ok := get[*corev1.Pod](c, KindPod, key); ok && pod.DeletionTimestamp == nil &&
			len(pod.Spec.SchedulingGates) == 0 && (c.following == nil || c.following.Schedules(pod)) {
			waiting = append(waiting, pod)
		}
	}
	if len(waiting) == 0 {
		return
	}
	var nodes []*corev1.Node
	for _, key := range c.tables[KindNode].keys() {
		if node, ok := get[*corev1.Node](c, KindNode, key); ok {
			nodes = append(nodes, node)
		}
	}
	affinities := c.newAffinities()
	// Repeat until there is no progress, because a Pod with a podAffinity may fit only after another Pod is bound.
	for before := 0; before != len(waiting); {
		before = len(waiting)
		waiting = slices.DeleteFunc(waiting, func(pod *corev1.Pod) bool {
			node := c.bestNode(pod, nodes, c.nodeFilter(pod, affinities))
			if node != "" {
				c.bind(pod.Namespace+"/"+pod.Name, node)
				affinities.place(pod, node)
			}
			return node != ""
		})
	}
	for _, pod := range waiting {
		c.markUnschedulable(pod, nodes, affinities)
	}
}

// notSelected is the result of nodeFilter for a node that is not ready, or that does not match the Pod's node selector
// or node affinity.
const notSelected = "not selected"

// nodeFilter returns a function that checks whether the given Pod can run on a node. That function returns the reason
// why the Pod cannot run there, or "" if it can.
func (c *Cluster) nodeFilter(pod *corev1.Pod, a *affinityState) func(*corev1.Node) string {
	ports := hostPorts(&pod.Spec)
	byAffinity := a.filterFor(pod)
	bySpread := c.spreadFilter(pod)
	cordon := &corev1.Taint{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule}
	return func(node *corev1.Node) string {
		if !nodeReady(node) || !selectsNode(&pod.Spec, node) {
			return notSelected
		}
		if node.Spec.Unschedulable && !tolerates(pod.Spec.Tolerations, cordon) {
			return "a cordon (spec.unschedulable)"
		}
		if taint := untoleratedTaint(pod.Spec.Tolerations, node, false); taint != nil {
			return "the taint " + taint.Key + ", which is not in its tolerations"
		}
		if port := c.conflictingHostPort(ports, node.Name); port != 0 {
			return fmt.Sprint("another Pod at its hostPort ", port)
		}
		return cmp.Or(byAffinity(node), bySpread(node))
	}
}

// bind sets the node of a Pod.
func (c *Cluster) bind(key, node string) {
	// This cannot fail: the caller has just read the Pod.
	_ = mutate(c, KindPod, key, func(p *corev1.Pod) {
		p.Spec.NodeName = node
		setPodCondition(p, corev1.PodScheduled, true, c.now())
	})
}

// markUnschedulable sets the Pod's PodScheduled condition to false, and records a FailedScheduling Event. It does
// nothing if the Pod already has a PodScheduled condition of any status.
func (c *Cluster) markUnschedulable(pod *corev1.Pod, nodes []*corev1.Node, a *affinityState) {
	for i := range pod.Status.Conditions {
		if pod.Status.Conditions[i].Type == corev1.PodScheduled {
			return
		}
	}
	var found []string
	obstacle := c.nodeFilter(pod, a)
	for _, node := range nodes {
		if why := obstacle(node); why != notSelected {
			found = appendMissing(found, why)
		}
	}
	message := ""
	if len(found) > 0 {
		message = "those that it selects have " + strings.Join(found, ", or ")
	}
	key := pod.Namespace + "/" + pod.Name
	// This cannot fail: the caller has just read the Pod.
	_ = mutate(c, KindPod, key, func(p *corev1.Pod) {
		setPodCondition(p, corev1.PodScheduled, false, c.now())
		last := &p.Status.Conditions[len(p.Status.Conditions)-1]
		last.Reason = corev1.PodReasonUnschedulable
		last.Message = message
	})
	c.record(RecordedEvent{
		Kind: KindPod, Namespace: pod.Namespace, Name: pod.Name, Type: corev1.EventTypeWarning,
		Reason: "FailedScheduling",
		Source: "scheduler",
		Message: fmt.Sprintf("0/%d nodes are available: %s", len(nodes),
			cmp.Or(message, "none is ready and selected by the Pod")),
	})
}

// bestNode returns the name of the best node for the given Pod, or "" if no node fits. A node fits if the filter
// function returns "" for that node. bestNode prefers the node with the fewest Pods of the same controller, then the
// node with the fewest Pods, and then the oldest node.
func (c *Cluster) bestNode(pod *corev1.Pod, nodes []*corev1.Node, filter func(*corev1.Node) string) string {
	type candidate struct {
		name         string
		siblings     int
		pods         int
		creationRank string
	}
	var siblings map[string]int
	if ref := metav1.GetControllerOf(pod); ref != nil {
		siblings = c.index.replicasPerNode[ref.UID]
	}
	var best *candidate
	for _, node := range nodes {
		if filter(node) != "" {
			continue
		}
		n := &candidate{node.Name, siblings[node.Name], len(c.index.podsByNode[node.Name]), string(node.UID)}
		if best == nil || cmp.Or(n.siblings-best.siblings, n.pods-best.pods,
			strings.Compare(n.creationRank, best.creationRank)) < 0 {
			best = n
		}
	}
	if best == nil {
		return ""
	}
	return best.name
}

// selectsNode reports whether a node fits the nodeSelector and the required node affinity of a Pod.
func selectsNode(spec *corev1.PodSpec, node *corev1.Node) bool {
	for k, v := range spec.NodeSelector {
		if !hasLabel(node.Labels, k, v) {
			return false
		}
	}
	if spec.Affinity == nil || spec.Affinity.NodeAffinity == nil {
		return true
	}
	required := spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	return required == nil || slices.ContainsFunc(required.NodeSelectorTerms, func(t corev1.NodeSelectorTerm) bool {
		return len(t.MatchExpressions)+len(t.MatchFields) > 0 && matchTerm(t.MatchExpressions, node.Labels) &&
			matchTerm(t.MatchFields, map[string]string{metav1.ObjectNameField: node.Name})
	})
}

var nodeOperators = map[corev1.NodeSelectorOperator]selection.Operator{
	corev1.NodeSelectorOpIn: selection.In, corev1.NodeSelectorOpNotIn: selection.NotIn,
	corev1.NodeSelectorOpExists:       selection.Exists,
	corev1.NodeSelectorOpDoesNotExist: selection.DoesNotExist, corev1.NodeSelectorOpGt: selection.GreaterThan,
	corev1.NodeSelectorOpLt: selection.LessThan,
}

// matchTerm reports whether a node's labels meet all requirements. A malformed requirement is never met.
func matchTerm(requirements []corev1.NodeSelectorRequirement, nodeLabels map[string]string) bool {
	for _, r := range requirements {
		req, err := labels.NewRequirement(r.Key, nodeOperators[r.Operator], r.Values)
		if err != nil || !req.Matches(labels.Set(nodeLabels)) {
			return false
		}
	}
	return true
}

func nodeReady(node *corev1.Node) bool {
	for i := range node.Status.Conditions {
		if node.Status.Conditions[i].Type == corev1.NodeReady {
			return node.Status.Conditions[i].Status == corev1.ConditionTrue
		}
	}
	return false
}

// ignoredSchedulingFields returns which of the fields topologySpreadConstraints and runtimeClassName the Pod spec sets.
// The simulated scheduler ignores these fields by default, but they can restrict the choice of nodes in a real cluster.
func ignoredSchedulingFields(spec *corev1.PodSpec) []string {
	var out []string
	if len(spec.TopologySpreadConstraints) > 0 {
		out = append(out, "topologySpreadConstraints")
	}
	if ptr.Deref(spec.RuntimeClassName, "") != "" {
		out = append(out, "runtimeClassName")
	}
	return out
}
