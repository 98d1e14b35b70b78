package kube

import (
	"math"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/utils/ptr"
)

// RespectSpread makes the scheduler obey topologySpreadConstraints with DoNotSchedule. By default, the scheduler
// ignores these constraints, because simulated nodes rarely have the labels that the constraints need.
func (c *Cluster) RespectSpread() { c.respectsSpread = true }

// spreadFilter returns a function that checks a node against the Pod's topology spread constraints. That function
// returns the reason why the node is excluded, or "" if the node is allowed. Only DoNotSchedule constraints apply, and
// only after RespectSpread was called.
func (c *Cluster) spreadFilter(pod *corev1.Pod) func(*corev1.Node) string {
	type limit struct {
		key     string
		pods    map[string]int // by domain
		maxPods int            // the most Pods that a domain may already have to accept pod
	}
	var limits []limit
	for _, t := range pod.Spec.TopologySpreadConstraints {
		if !c.respectsSpread || t.WhenUnsatisfiable != corev1.DoNotSchedule {
			continue
		}
		selector := withMatchLabelKeys(pod, selectorOf(t.LabelSelector), t.MatchLabelKeys)
		l := limit{key: t.TopologyKey, pods: c.podsByDomain(pod, &t, selector)}
		fewest := math.MaxInt32
		for _, n := range l.pods { //determinism:ordered a minimum
			fewest = min(fewest, n)
		}
		if len(l.pods) < int(ptr.Deref(t.MinDomains, 1)) {
			fewest = 0
		}
		l.maxPods = fewest + int(t.MaxSkew)
		if selector.Matches(labels.Set(pod.Labels)) {
			l.maxPods--
		}
		limits = append(limits, l)
	}
	return func(node *corev1.Node) string {
		for _, l := range limits {
			if domain, ok := node.Labels[l.key]; !ok {
				return "no label " + l.key + " for its topologySpreadConstraints"
			} else if l.pods[domain] > l.maxPods {
				return "too many of its Pods for its topologySpreadConstraints"
			}
		}
		return ""
	}
}

// podsByDomain counts Pods in each topology domain that is eligible under the spread constraint t of newPod, the Pod
// being scheduled. A Pod counts if it is in the namespace of newPod, matches the selector s, and is neither terminating
// nor finished.
func (c *Cluster) podsByDomain(
	newPod *corev1.Pod, t *corev1.TopologySpreadConstraint, s labels.Selector,
) map[string]int {
	const honor = corev1.NodeInclusionPolicyHonor
	honorsAffinity := ptr.Deref(t.NodeAffinityPolicy, honor) == honor
	honorsTaints := ptr.Deref(t.NodeTaintsPolicy, "") == honor
	counts := map[string]int{}
	for _, name := range c.tables[KindNode].keys() {
		node, _ := get[*corev1.Node](c, KindNode, name)
		domain, ok := node.Labels[t.TopologyKey]
		if !ok || (honorsAffinity && !selectsNode(&newPod.Spec, node)) {
			continue
		}
		if honorsTaints && untoleratedTaint(newPod.Spec.Tolerations, node, false) != nil {
			continue
		}
		counts[domain] += 0
		for _, key := range c.index.podsByNode[name].sorted() {
			pod, _ := get[*corev1.Pod](c, KindPod, key)
			if pod.Namespace == newPod.Namespace && pod.DeletionTimestamp == nil && !hasFinished(pod) &&
				s.Matches(labels.Set(pod.Labels)) {
				counts[domain]++
			}
		}
	}
	return counts
}

// withMatchLabelKeys implements matchLabelKeys. It narrows the selector s to Pods that have the same values as the
// given Pod for the given label keys. Keys that the given Pod lacks are ignored.
func withMatchLabelKeys(pod *corev1.Pod, s labels.Selector, keys []string) labels.Selector {
	for _, key := range keys {
		if value, ok := pod.Labels[key]; ok {
			same, _ := labels.SelectorFromValidatedSet(labels.Set{key: value}).Requirements()
			s = s.Add(same...)
		}
	}
	return s
}
