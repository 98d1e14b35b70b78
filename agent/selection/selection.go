// Package selection incrementally tracks which label selectors match which Pods. Start with Index.
//
// A change is matched only against the Pods or selectors that share one of its labels, and against the selectors that
// require no specific label value of a Pod or Namespace.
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

// Index records which selectors match which Pods. Pods are keyed by namespace/name, and selectors by an ID that the
// caller chooses.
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

// label is a label key and value. The index treats every Pod as also having the label with an empty key and value, so
// that looking up this label finds all Pods.
type label struct{ key, value string }

// anchor is the key under which a selector is indexed: a label that a matching Pod must have, optionally within one
// namespace. If ofNamespace is set, the Pod's Namespace must have the label instead.
type anchor struct {
	label
	namespace   string
	ofNamespace bool
}

type selector struct {
	namespace        string          // "": any
	pods, namespaces labels.Selector // nil: not given
	anchors          []anchor        // every matching Pod has at least one of these
}

// New returns an empty index. Whenever a selector starts or stops matching a Pod, the index synchronously calls
// onChange, with isMatch set if the selector matches now. The order of the calls within one update is unspecified.
func New[ID comparable](onChange func(id ID, pod string, isMatch bool)) *Index[ID] {
	return &Index[ID]{
		changed: onChange, pods: map[string]labels.Set{}, namespaces: map[string]labels.Set{},
		selectors: map[ID]*selector{}, podsWith: sets[label, string]{}, podsIn: sets[string, string]{},
		selectorsByAnchor: sets[anchor, ID]{}, namespacesWith: sets[label, string]{},
		podsOf: sets[ID, string]{}, selectorsOf: sets[string, ID]{},
	}
}

// Selectable reports whether selectors can match pod: it is not nil, has not terminated, and does not use hostNetwork.
func Selectable(pod *corev1.Pod) bool {
	return pod != nil && !pod.Spec.HostNetwork && pod.Status.Phase != corev1.PodSucceeded &&
		pod.Status.Phase != corev1.PodFailed
}

// SetPod adds or updates a Pod. If pod is nil or not Selectable, it is removed from the index.
func (x *Index[ID]) SetPod(key string, pod *corev1.Pod) {
	if Selectable(pod) {
		x.SetLabels(key, pod.Labels, true)
	} else {
		x.SetLabels(key, nil, false)
	}
}

// SetLabels adds or updates a Pod with the given labels. If podExists is false, it removes the Pod instead. The key
// must start with the Pod's namespace and a slash.
func (x *Index[ID]) SetLabels(key string, set labels.Set, podExists bool) {
	was, had := x.pods[key]
	if had == podExists && maps.Equal(was, set) {
		return
	}
	for _, l := range labelsOf(was) {
		x.podsWith.put(l, key, false)
	}
	x.podsIn.put(namespaceOf(key), key, podExists)
	delete(x.pods, key)
	if podExists {
		x.pods[key] = set
		for _, l := range labelsOf(set) {
			x.podsWith.put(l, key, true)
		}
	}
	x.rematchPod(key)
}

// SetNamespace adds or updates a Namespace, or removes it if ns is nil.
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

// FollowNamespace calls SetNamespace. It has the signature that reads.Table.Follow expects.
func (x *Index[ID]) FollowNamespace(name string, _, ns *corev1.Namespace, _, _ bool) {
	x.SetNamespace(name, ns)
}

// SetSelector adds or replaces the selector with the given ID. It matches the Pods that satisfy the Pod selector and
// whose Namespace satisfies the namespace selector. A nil selector imposes no condition, but if both are nil, the ID is
// removed from the index.
func (x *Index[ID]) SetSelector(id ID, pods, namespaces *metav1.LabelSelector) {
	x.SetSelectorIn(id, "", pods, namespaces)
}

// SetSelectorIn is like SetSelector, but matches only Pods in the named namespace. The name "" means all namespaces.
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

// Scope describes a superset of the Pods that a selector matches. Index.Size computes its size without evaluating the
// selector. The superset is the smallest of three sets:
//
//   - the Pods in the selector's namespace,
//   - the Pods that satisfy the first "=" or "in" requirement of the Pod selector, and
//   - the Pods in the Namespaces that satisfy the first such requirement of the namespace selector.
type Scope struct {
	namespace        string
	pods, namespaces []label
}

// ScopeOf returns a Scope, which is a cheaply counted superset of the Pods that a selector matches. The arguments
// describe the selector, as they do for SetSelectorIn.
func ScopeOf(namespace string, pods, namespaces *metav1.LabelSelector) Scope {
	return Scope{namespace, requiredLabels(parse(pods)), requiredLabels(parse(namespaces))}
}

// Size returns how many Pods of the index are in the scope s. That is an upper bound on the number of Pods that the
// scope's selector matches.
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

// Pods returns the sorted keys of the Pods that the selector id matches.
func (x *Index[ID]) Pods(id ID) []string { return slices.Sorted(maps.Keys(x.podsOf[id])) }

// rematchPod updates the set of selectors that match the Pod. It evaluates the selectors that matched the Pod so far,
// and the selectors that are indexed under a label of the Pod or of its Namespace.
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
	inScope := s != nil && exists && (s.namespace == "" || s.namespace == namespaceOf(pod))
	podMatches := inScope && (s.pods == nil || s.pods.Matches(own))
	picked := podMatches && (s.namespaces == nil || (known && s.namespaces.Matches(ns)))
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

// parse converts a label selector from its API form. It returns nil for nil. For an invalid selector, it returns a
// selector that matches nothing.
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

// anchorsOf returns the keys under which the selector is indexed. The keys are the label values that the selector
// requires of Pods or, if there are none, of Namespaces (see requiredLabels). A selector that requires no label value
// is indexed under the empty label, which every Pod has.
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

// requiredLabels returns one label for each distinct value in the first "=" or "in" requirement of the selector s.
// Every matching object has one of these labels. It returns nil if the selector has no such requirement.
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

// sets maps each key to a set of values. A key is removed when its set becomes empty.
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
