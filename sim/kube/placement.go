package kube

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// untoleratedTaint returns the node's first NoSchedule or NoExecute taint that a Pod's tolerations do not cover, or
// nil. If the Pod is already running on the node, only NoExecute taints count.
func untoleratedTaint(tolerations []corev1.Toleration, node *corev1.Node, alreadyRunning bool) *corev1.Taint {
	for i := range node.Spec.Taints {
		taint := &node.Spec.Taints[i]
		applies := taint.Effect == corev1.TaintEffectNoExecute ||
			(taint.Effect == corev1.TaintEffectNoSchedule && !alreadyRunning)
		if applies && !tolerates(tolerations, taint) {
			return taint
		}
	}
	return nil
}

func tolerates(tolerations []corev1.Toleration, taint *corev1.Taint) bool {
	return slices.ContainsFunc(tolerations, func(t corev1.Toleration) bool {
		effectMatches := t.Effect == "" || t.Effect == taint.Effect
		keyMatches := t.Key == "" || t.Key == taint.Key
		valueMatches := t.Operator == corev1.TolerationOpExists || t.Value == taint.Value
		return effectMatches && keyMatches && valueMatches
	})
}

// daemonSetTolerations are the tolerations that the DaemonSet controller adds to its Pods.
var daemonSetTolerations = func() (out []corev1.Toleration) {
	for _, key := range []string{
		corev1.TaintNodeNotReady, corev1.TaintNodeUnreachable, corev1.TaintNodeUnschedulable,
		corev1.TaintNodeDiskPressure, corev1.TaintNodeMemoryPressure, corev1.TaintNodePIDPressure,
	} {
		out = append(out, corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists})
	}
	return out
}()

// hostPorts returns the ports of the regular containers in spec that have a hostPort.
func hostPorts(spec *corev1.PodSpec) (out []corev1.ContainerPort) {
	for i := range spec.Containers {
		for _, p := range spec.Containers[i].Ports {
			if p.HostPort != 0 {
				out = append(out, p)
			}
		}
	}
	return out
}

// conflictingHostPort returns a host port from the given ports that an unfinished Pod on the node already uses. It
// returns 0 if all of the given host ports are free.
func (c *Cluster) conflictingHostPort(ports []corev1.ContainerPort, node string) int32 {
	if len(ports) == 0 {
		return 0
	}
	isWildcard := func(ip string) bool { return ip == "" || ip == "0.0.0.0" }
	for _, key := range c.index.podsByNode[node].sorted() {
		pod, _ := get[*corev1.Pod](c, KindPod, key)
		for _, used := range hostPorts(&pod.Spec) {
			if !hasFinished(pod) && slices.ContainsFunc(ports, func(p corev1.ContainerPort) bool {
				ipsOverlap := isWildcard(p.HostIP) || isWildcard(used.HostIP) || p.HostIP == used.HostIP
				return p.HostPort == used.HostPort && p.Protocol == used.Protocol && ipsOverlap
			}) {
				return used.HostPort
			}
		}
	}
	return 0
}

func hasFinished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// affinityTerm is a required podAffinity or podAntiAffinity term, shared by all Pods that specify it. It tracks the
// topology domains in which Pods run. A domain is a value of the node label that topologyKey names.
type affinityTerm struct {
	topologyKey      string
	selects          func(*corev1.Pod) bool
	matchingDomains  map[string]bool // domains with a Pod that the term selects
	forbiddenDomains map[string]bool // domains with a Pod that has the term as podAntiAffinity
}

// affinityState holds all required podAffinity and podAntiAffinity terms during one run of the scheduler. For each
// term, it tracks the topology domains in which the relevant Pods run.
type affinityState struct {
	c         *Cluster
	terms     []*affinityTerm
	termsByID map[string]*affinityTerm
}

func requiredTerms(spec *corev1.PodSpec) (affinity, antiAffinity []corev1.PodAffinityTerm) {
	if a := spec.Affinity; a != nil && a.PodAffinity != nil {
		affinity = a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	}
	if a := spec.Affinity; a != nil && a.PodAntiAffinity != nil {
		antiAffinity = a.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	}
	return affinity, antiAffinity
}

func (c *Cluster) newAffinities() *affinityState {
	a := &affinityState{c: c, termsByID: map[string]*affinityTerm{}}
	for _, key := range c.index.podsWithAffinity.sorted() {
		pod, _ := get[*corev1.Pod](c, KindPod, key)
		a.termsOf(pod)
	}
	if len(a.terms) > 0 {
		for _, key := range c.tables[KindPod].keys() {
			pod, _ := get[*corev1.Pod](c, KindPod, key)
			a.place(pod, pod.Spec.NodeName)
		}
	}
	return a
}

// termsOf returns the required podAffinity and podAntiAffinity terms of the given Pod. It adds terms that are not yet
// known to the affinity state.
func (a *affinityState) termsOf(pod *corev1.Pod) (affinity, antiAffinity []*affinityTerm) {
	n, f := requiredTerms(&pod.Spec)
	for i := range n {
		affinity = append(affinity, a.termFor(pod, &n[i]))
	}
	for i := range f {
		antiAffinity = append(antiAffinity, a.termFor(pod, &f[i]))
	}
	return affinity, antiAffinity
}

func (a *affinityState) termFor(owner *corev1.Pod, t *corev1.PodAffinityTerm) *affinityTerm {
	pods := withMatchLabelKeys(owner, selectorOf(t.LabelSelector), t.MatchLabelKeys)
	namespaces := t.Namespaces
	if len(namespaces) == 0 && t.NamespaceSelector == nil {
		namespaces = []string{owner.Namespace}
	}
	byLabels := selectorOf(t.NamespaceSelector)
	name := fmt.Sprint(t.TopologyKey, namespaces, pods.Empty(), pods, byLabels.Empty(), byLabels)
	if a.termsByID[name] == nil {
		a.termsByID[name] = &affinityTerm{
			topologyKey:      t.TopologyKey,
			matchingDomains:  map[string]bool{},
			forbiddenDomains: map[string]bool{},
			selects: func(pod *corev1.Pod) bool {
				if !slices.Contains(namespaces, pod.Namespace) && (t.NamespaceSelector == nil ||
					!byLabels.Matches(labels.Set(a.c.tables[KindNamespace].objects[pod.Namespace].GetLabels()))) {
					return false
				}
				return pods.Matches(labels.Set(pod.Labels))
			},
		}
		a.terms = append(a.terms, a.termsByID[name])
	}
	return a.termsByID[name]
}

// selectorOf converts a LabelSelector to a labels.Selector. A nil or malformed LabelSelector selects nothing.
func selectorOf(s *metav1.LabelSelector) labels.Selector {
	out, _ := metav1.LabelSelectorAsSelector(s)
	return cmp.Or(out, labels.Nothing())
}

// place records in the affinity state that the given Pod runs on the node nodeName. For each term that selects the Pod,
// it marks the node's topology domain as having a matching Pod. For each of the Pod's own anti-affinity terms, it marks
// the domain as forbidden. Finished Pods are ignored.
func (a *affinityState) place(pod *corev1.Pod, nodeName string) {
	node, ok := get[*corev1.Node](a.c, KindNode, nodeName)
	if !ok || hasFinished(pod) {
		return
	}
	_, antiAffinity := a.termsOf(pod)
	for _, t := range a.terms {
		if domain, ok := node.Labels[t.topologyKey]; ok && t.selects(pod) {
			t.matchingDomains[domain] = true
		}
	}
	for _, t := range antiAffinity {
		if domain, ok := node.Labels[t.topologyKey]; ok {
			t.forbiddenDomains[domain] = true
		}
	}
}

// filterFor returns a function that checks a node against the required Pod affinity and anti-affinity rules for the
// given Pod. That function returns the reason why the node is excluded, or "" if the node is allowed.
func (a *affinityState) filterFor(pod *corev1.Pod) func(*corev1.Node) string {
	affinity, antiAffinity := a.termsOf(pod)
	var repelling []*affinityTerm
	for _, t := range a.terms {
		if len(t.forbiddenDomains) > 0 && t.selects(pod) {
			repelling = append(repelling, t)
		}
	}
	return func(node *corev1.Node) string {
		for _, t := range affinity {
			// If no Pod matches the term yet, a Pod that matches its own term may go to any domain.
			domain, hasDomain := node.Labels[t.topologyKey]
			fits := hasDomain && (t.matchingDomains[domain] || (len(t.matchingDomains) == 0 && t.selects(pod)))
			if !fits {
				return "no Pod that its podAffinity asks for"
			}
		}
		for _, t := range antiAffinity {
			if domain, ok := node.Labels[t.topologyKey]; ok && t.matchingDomains[domain] {
				return "a Pod that its podAntiAffinity rules out"
			}
		}
		for _, t := range repelling {
			if domain, ok := node.Labels[t.topologyKey]; ok && t.forbiddenDomains[domain] {
				return "a Pod whose podAntiAffinity rules it out"
			}
		}
		return ""
	}
}

// Admits reports whether the labels, taints and cordon of a node allow a Pod with the given spec to be scheduled on the
// node. Pass true as daemon for a DaemonSet Pod, which gets additional tolerations.
func Admits(node *corev1.Node, spec *corev1.PodSpec, daemon bool) bool {
	tolerations := spec.Tolerations
	if daemon {
		tolerations = slices.Concat(tolerations, daemonSetTolerations)
	}
	cordon := &corev1.Taint{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule}
	return selectsNode(spec, node) && untoleratedTaint(tolerations, node, false) == nil &&
		(!node.Spec.Unschedulable || tolerates(tolerations, cordon))
}
