// Package selection keeps which label selectors pick which Pods. A change costs what the Pods and selectors cost that
// have one of its labels in common, and the selectors that ask for no value of any label of a Pod or
// Namespace.
package selection

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	operator "k8s.io/apimachinery/pkg/selection"
)

// Index has Pods by namespace/name, Namespaces, and selectors by an id of the caller's.
type Index[ID comparable] struct {
	changed    func(id ID, pod string, picked bool)
	pods       map[string]labels.Set
	namespaces map[string]labels.Set
	selectors  map[ID]*selector

	podsWith          sets[label, string]
	podsIn            sets[string, string] // by Namespace
	namespacesWith    sets[label, string]
	selectorsByAnchor sets[anchor, ID]
	podsOf            sets[ID, string]
	selectorsOf       sets[string, ID]
}

// label is a key and its value. Every Pod has the zero label.
type label struct{ key, value string }

// anchor is a label that a Pod has, with its Namespace or ""; or one that its Namespace has.
type anchor struct {
	label
	namespace   string
	ofNamespace bool
}

type selector struct {
	namespace        string          // "": any
	pods, namespaces labels.Selector // nil: not given
	anchors          []anchor        // a Pod that it picks has one of them
}

// New returns an empty index. It calls changed within each write, in any order, for each Pod that a selector begins or
// ceases to pick.
func New[ID comparable](changed func(id ID, pod string, picked bool)) *Index[ID] {
	return &Index[ID]{
		changed: changed, pods: map[string]labels.Set{}, namespaces: map[string]labels.Set{},
		selectors: map[ID]*selector{}, podsWith: sets[label, string]{}, podsIn: sets[string, string]{},
		selectorsByAnchor: sets[anchor, ID]{}, namespacesWith: sets[label, string]{},
		podsOf: sets[ID, string]{}, selectorsOf: sets[string, ID]{},
	}
}

// Selectable reports whether a Pod is one that selectors apply to: it did not end, and does not use its node's network.
func Selectable(pod *corev1.Pod) bool {
	return pod != nil && !pod.Spec.HostNetwork && pod.Status.Phase != corev1.PodSucceeded &&
		pod.Status.Phase != corev1.PodFailed
}

// SetPod records a Pod; nil, or one that is not Selectable, is none.
func (x *Index[ID]) SetPod(key string, pod *corev1.Pod) {
	if Selectable(pod) {
		x.SetLabels(key, pod.Labels, true)
	} else {
		x.SetLabels(key, nil, false)
	}
}

// SetLabels records a Pod by its labels, or that there is none. The key begins with its Namespace and a slash.
func (x *Index[ID]) SetLabels(key string, set labels.Set, has bool) {
	was, had := x.pods[key]
	if had == has && maps.Equal(was, set) {
		return
	}
	for _, l := range labelsOf(was) {
		x.podsWith.put(l, key, false)
	}
	x.podsIn.put(namespaceOf(key), key, has)
	delete(x.pods, key)
	if has {
		x.pods[key] = set
		for _, l := range labelsOf(set) {
			x.podsWith.put(l, key, true)
		}
	}
	x.rematchPod(key)
}

// SetNamespace records a Namespace; nil is none.
func (x *Index[ID]) SetNamespace(name string, ns *corev1.Namespace) {
	was, had := x.namespaces[name]
	if ns != nil && had && maps.Equal(was, ns.Labels) {
		return
	}
	for _, l := range labelsOf(was) {
		x.namespacesWith.put(l, name, false)
	}
	delete(x.namespaces, name)
	if ns != nil {
		x.namespaces[name] = ns.Labels
		for _, l := range labelsOf(ns.Labels) {
			x.namespacesWith.put(l, name, true)
		}
	}
	x.podsIn.each(name, x.rematchPod)
}

// FollowNamespace is SetNamespace for a table's Follow.
func (x *Index[ID]) FollowNamespace(name string, _, ns *corev1.Namespace, _, _ bool) {
	x.SetNamespace(name, ns)
}

// SetSelector records a selector, which picks the Pods that match what is given of the two. With neither it is none.
func (x *Index[ID]) SetSelector(id ID, pods, namespaces *metav1.LabelSelector) {
	x.SetSelectorIn(id, "", pods, namespaces)
}

// SetSelectorIn is SetSelector for the Pods of one Namespace; "" stands for all.
func (x *Index[ID]) SetSelectorIn(id ID, namespace string, pods, namespaces *metav1.LabelSelector) {
	if was := x.selectors[id]; was != nil {
		for _, a := range was.anchors {
			x.selectorsByAnchor.put(a, id, false)
		}
	}
	match := func(pod string) { x.match(id, pod) }
	delete(x.selectors, id)
	if pods != nil || namespaces != nil {
		s := &selector{namespace: namespace, pods: parse(pods), namespaces: parse(namespaces)}
		s.anchors = s.anchorsOf()
		x.selectors[id] = s
		for _, a := range s.anchors {
			x.selectorsByAnchor.put(a, id, true)
			switch {
			case a.ofNamespace:
				x.namespacesWith.each(a.label, func(name string) { x.podsIn.each(name, match) })
			case namespace != "" && len(x.podsIn[namespace]) < len(x.podsWith[a.label]):
				x.podsIn.each(namespace, match)
			default:
				x.podsWith.each(a.label, match)
			}
		}
	}
	x.podsOf.each(id, match)
}

// Scope is a set of Pods that contains all those which a selector picks, and whose size is known without matching any.
// It is the smaller of two sets: the Pods with the first label for which the selector names values, and the Pods of the
// Namespaces with the first such label of its namespace selector.
type Scope struct {
	namespace        string
	pods, namespaces []label
}

// ScopeOf returns the scope of the selector that SetSelectorIn would record.
func ScopeOf(namespace string, pods, namespaces *metav1.LabelSelector) Scope {
	return Scope{namespace, requiredLabels(parse(pods)), requiredLabels(parse(namespaces))}
}

// Size returns how many Pods are in a scope.
func (x *Index[ID]) Size(s Scope) int {
	size := len(x.pods)
	if s.namespace != "" {
		size = len(x.podsIn[s.namespace])
	}
	if s.pods != nil {
		labelled := 0
		for _, l := range s.pods {
			labelled += len(x.podsWith[l])
		}
		size = min(size, labelled)
	}
	if s.namespaces != nil {
		within := 0
		for _, l := range s.namespaces {
			x.namespacesWith.each(l, func(name string) { within += len(x.podsIn[name]) })
		}
		size = min(size, within)
	}
	return size
}

// Pods returns the Pods that a selector picks, sorted.
func (x *Index[ID]) Pods(id ID) []string { return slices.Sorted(maps.Keys(x.podsOf[id])) }

// rematchPod matches a Pod with the selectors that pick it, and with those that may.
func (x *Index[ID]) rematchPod(pod string) {
	match := func(id ID) { x.match(id, pod) }
	x.selectorsOf.each(pod, match)
	for _, l := range labelsOf(x.pods[pod]) {
		x.selectorsByAnchor.each(anchor{label: l}, match)
		x.selectorsByAnchor.each(anchor{label: l, namespace: namespaceOf(pod)}, match)
	}
	for _, l := range labelsOf(x.namespaces[namespaceOf(pod)])[1:] {
		x.selectorsByAnchor.each(anchor{label: l, ofNamespace: true}, match)
	}
}

func (x *Index[ID]) match(id ID, pod string) {
	s := x.selectors[id]
	own, exists := x.pods[pod]
	ns, known := x.namespaces[namespaceOf(pod)]
	picked := s != nil && exists && (s.namespace == "" || s.namespace == namespaceOf(pod)) &&
		(s.pods == nil || s.pods.Matches(own)) && (s.namespaces == nil || (known && s.namespaces.Matches(ns)))
	if picked != x.podsOf[id][pod] {
		x.podsOf.put(id, pod, picked)
		x.selectorsOf.put(pod, id, picked)
		x.changed(id, pod, picked)
	}
}

func namespaceOf(pod string) string {
	ns, _, _ := strings.Cut(pod, "/")
	return ns
}

func labelsOf(set labels.Set) []label {
	list := []label{{}}
	for _, key := range slices.Sorted(maps.Keys(set)) {
		list = append(list, label{key, set[key]})
	}
	return list
}

// parse returns nil for a selector that is not given, and one that picks nothing for one that cannot be read.
func parse(in *metav1.LabelSelector) labels.Selector {
	if in == nil {
		return nil
	}
	s, err := metav1.LabelSelectorAsSelector(in)
	if err != nil {
		return labels.Nothing()
	}
	return s
}

// anchorsOf returns labels that it asks of Pods, else of their Namespaces, else the zero label.
func (s *selector) anchorsOf() (list []anchor) {
	for _, l := range requiredLabels(s.pods) {
		list = append(list, anchor{label: l, namespace: s.namespace})
	}
	if list == nil {
		for _, l := range requiredLabels(s.namespaces) {
			list = append(list, anchor{label: l, ofNamespace: true})
		}
	}
	if list == nil {
		return []anchor{{namespace: s.namespace}}
	}
	return list
}

// requiredLabels returns the values of the first label for which a selector names some, each once.
func requiredLabels(s labels.Selector) (list []label) {
	var all labels.Requirements
	if s != nil {
		all, _ = s.Requirements()
	}
	for _, r := range all {
		if r.Operator() == operator.Equals || r.Operator() == operator.In {
			for _, value := range slices.Compact(slices.Sorted(slices.Values(r.ValuesUnsorted()))) {
				list = append(list, label{r.Key(), value})
			}
			return list
		}
	}
	return nil
}

// sets has no empty set.
type sets[K, V comparable] map[K]map[V]bool

func (s sets[K, V]) put(k K, v V, there bool) {
	switch {
	case there && s[k] == nil:
		s[k] = map[V]bool{v: true}
	case there:
		s[k][v] = true
	default:
		delete(s[k], v)
		if len(s[k]) == 0 {
			delete(s, k)
		}
	}
}

func (s sets[K, V]) each(k K, f func(V)) {
	//determinism:ignore each is matched by itself
	for v := range s[k] {
		f(v)
	}
}
