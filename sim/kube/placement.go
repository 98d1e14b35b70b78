package kube

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// untolerated returns a taint of a node that keeps a Pod away, nil if there is none. A Pod that runs there already is
// concerned by NoExecute only.
func untolerated(tolerations []corev1.Toleration, node *corev1.Node, runs bool) *corev1.Taint {
	for i := range node.Spec.Taints {
		taint := &node.Spec.Taints[i]
		if (taint.Effect == corev1.TaintEffectNoExecute || (taint.Effect == corev1.TaintEffectNoSchedule && !runs)) &&
			!tolerates(tolerations, taint) {
			return taint
		}
	}
	return nil
}

func tolerates(tolerations []corev1.Toleration, taint *corev1.Taint) bool {
	return slices.ContainsFunc(tolerations, func(t corev1.Toleration) bool {
		return (t.Effect == "" || t.Effect == taint.Effect) && (t.Key == "" || t.Key == taint.Key) &&
			(t.Operator == corev1.TolerationOpExists || t.Value == taint.Value)
	})
}

// ofDaemons are the tolerations that the DaemonSet controller adds to its Pods.
var ofDaemons = func() (out []corev1.Toleration) {
	for _, key := range []string{
		corev1.TaintNodeNotReady, corev1.TaintNodeUnreachable, corev1.TaintNodeUnschedulable,
		corev1.TaintNodeDiskPressure, corev1.TaintNodeMemoryPressure, corev1.TaintNodePIDPressure,
	} {
		out = append(out, corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists})
	}
	return out
}()

// hostPorts returns the ports of its node that a Pod takes.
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

// takenPort returns one of the host ports that a Pod of the node has already, 0 if all are free.
func (c *Cluster) takenPort(wanted []corev1.ContainerPort, node string) int32 {
	if len(wanted) == 0 {
		return 0
	}
	all := func(ip string) bool { return ip == "" || ip == "0.0.0.0" }
	for _, key := range c.index.podsByNode[node].sorted() {
		pod, _ := get[*corev1.Pod](c, KindPod, key)
		for _, has := range hostPorts(&pod.Spec) {
			if !ended(pod) && slices.ContainsFunc(wanted, func(p corev1.ContainerPort) bool {
				return p.HostPort == has.HostPort && p.Protocol == has.Protocol &&
					(all(p.HostIP) || all(has.HostIP) || p.HostIP == has.HostIP)
			}) {
				return has.HostPort
			}
		}
	}
	return 0
}

func ended(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// term is a required podAffinity or podAntiAffinity, of however many Pods. A domain is a value of its topology key.
type term struct {
	key      string
	selects  func(*corev1.Pod) bool
	selected map[string]bool // domains with a Pod that it selects
	repelled map[string]bool // domains with a Pod that has it as podAntiAffinity
}

// affinities says where the Pods are that terms are about, during one run of the scheduler.
type affinities struct {
	c     *Cluster
	terms []*term
	named map[string]*term
}

func requiredTerms(spec *corev1.PodSpec) (near, far []corev1.PodAffinityTerm) {
	if a := spec.Affinity; a != nil && a.PodAffinity != nil {
		near = a.PodAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	}
	if a := spec.Affinity; a != nil && a.PodAntiAffinity != nil {
		far = a.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	}
	return near, far
}

func (c *Cluster) newAffinities() *affinities {
	a := &affinities{c: c, named: map[string]*term{}}
	for _, key := range c.index.affine.sorted() {
		pod, _ := get[*corev1.Pod](c, KindPod, key)
		a.of(pod)
	}
	if len(a.terms) > 0 {
		for _, key := range c.tables[KindPod].keys() {
			pod, _ := get[*corev1.Pod](c, KindPod, key)
			a.place(pod, pod.Spec.NodeName)
		}
	}
	return a
}

// of returns the terms of a Pod.
func (a *affinities) of(pod *corev1.Pod) (near, far []*term) {
	n, f := requiredTerms(&pod.Spec)
	for i := range n {
		near = append(near, a.term(pod, &n[i]))
	}
	for i := range f {
		far = append(far, a.term(pod, &f[i]))
	}
	return near, far
}

func (a *affinities) term(of *corev1.Pod, t *corev1.PodAffinityTerm) *term {
	pods := withLabelsOf(of, selectorOf(t.LabelSelector), t.MatchLabelKeys)
	namespaces := t.Namespaces
	if len(namespaces) == 0 && t.NamespaceSelector == nil {
		namespaces = []string{of.Namespace}
	}
	byLabels := selectorOf(t.NamespaceSelector)
	name := fmt.Sprint(t.TopologyKey, namespaces, pods.Empty(), pods, byLabels.Empty(), byLabels)
	if a.named[name] == nil {
		a.named[name] = &term{key: t.TopologyKey, selected: map[string]bool{}, repelled: map[string]bool{},
			selects: func(pod *corev1.Pod) bool {
				if !slices.Contains(namespaces, pod.Namespace) && (t.NamespaceSelector == nil ||
					!byLabels.Matches(labels.Set(a.c.tables[KindNamespace].objects[pod.Namespace].GetLabels()))) {
					return false
				}
				return pods.Matches(labels.Set(pod.Labels))
			}}
		a.terms = append(a.terms, a.named[name])
	}
	return a.named[name]
}

// selectorOf returns a selector; one that is missing or malformed selects nothing.
func selectorOf(s *metav1.LabelSelector) labels.Selector {
	out, _ := metav1.LabelSelectorAsSelector(s)
	return cmp.Or(out, labels.Nothing())
}

// place notes that a Pod is on a node.
func (a *affinities) place(pod *corev1.Pod, name string) {
	node, ok := get[*corev1.Node](a.c, KindNode, name)
	if !ok || ended(pod) {
		return
	}
	_, far := a.of(pod)
	for _, t := range a.terms {
		if domain, ok := node.Labels[t.key]; ok && t.selects(pod) {
			t.selected[domain] = true
		}
	}
	for _, t := range far {
		if domain, ok := node.Labels[t.key]; ok {
			t.repelled[domain] = true
		}
	}
}

// against returns a function that says what of affinities keeps a Pod from a node, "" if nothing does.
func (a *affinities) against(pod *corev1.Pod) func(*corev1.Node) string {
	near, far := a.of(pod)
	var repelling []*term
	for _, t := range a.terms {
		if len(t.repelled) > 0 && t.selects(pod) {
			repelling = append(repelling, t)
		}
	}
	return func(node *corev1.Node) string {
		for _, t := range near {
			// The first of Pods that want to be together may go anywhere.
			if domain, ok := node.Labels[t.key]; !ok || (!t.selected[domain] && (len(t.selected) > 0 ||
				!t.selects(pod))) {
				return "no Pod that its podAffinity asks for"
			}
		}
		for _, t := range far {
			if domain, ok := node.Labels[t.key]; ok && t.selected[domain] {
				return "a Pod that its podAntiAffinity rules out"
			}
		}
		for _, t := range repelling {
			if domain, ok := node.Labels[t.key]; ok && t.repelled[domain] {
				return "a Pod whose podAntiAffinity rules it out"
			}
		}
		return ""
	}
}

// Admits reports whether the labels, taints and cordon of a node allow a Pod on it. daemon is set for a Pod of a
// DaemonSet, which tolerates more.
func Admits(node *corev1.Node, spec *corev1.PodSpec, daemon bool) bool {
	tolerations := spec.Tolerations
	if daemon {
		tolerations = slices.Concat(tolerations, ofDaemons)
	}
	cordon := &corev1.Taint{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule}
	return selectsNode(spec, node) && untolerated(tolerations, node, false) == nil &&
		(!node.Spec.Unschedulable || tolerates(tolerations, cordon))
}
