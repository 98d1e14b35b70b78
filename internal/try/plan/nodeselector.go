package plan

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/plan/untyped"
)

// nodeSelector holds the requirements of an ExternalIPPool's spec.nodeSelector.
type nodeSelector []labels.Requirement

// nodeSelectorOf parses the nodeSelector of a pool. The result is empty for an invalid selector, which the simulated
// cluster reports later.
func nodeSelectorOf(pool untyped.Fields) nodeSelector {
	labelSelector := untyped.DecodeAs[metav1.LabelSelector](pool.Map("spec", "nodeSelector"))
	selector, err := metav1.LabelSelectorAsSelector(labelSelector)
	if err != nil {
		return nil
	}
	requirements, _ := selector.Requirements()
	return nodeSelector(requirements)
}

// allLabels returns the labels of a generated node, including those that every simulated node has.
func (n *node) allLabels() labels.Set {
	all := labels.Merge(defaultNodeLabels, n.labels)
	all[corev1.LabelHostname] = n.name
	return all
}

// selects reports whether the selector matches the generated node n.
func (s nodeSelector) selects(n *node) bool {
	return labels.NewSelector().Add(s...).Matches(n.allLabels())
}

// acceptsKey reports whether the label set meets all requirements for one label key.
func (s nodeSelector) acceptsKey(key string, set labels.Set) bool {
	return !slices.ContainsFunc(s, func(r labels.Requirement) bool { return r.Key() == key && !r.Matches(set) })
}

// examples returns a label set for each case of a label key that the selector can distinguish: the label is absent, has
// a value that the selector lists, or has another value.
func (s nodeSelector) examples(key string) []labels.Set {
	out := []labels.Set{{}}
	for _, r := range s {
		if r.Key() != key {
			continue
		}
		for _, value := range r.Values().List() {
			out = append(out, labels.Set{key: value})
		}
	}
	return append(out, labels.Set{key: "any-value"})
}

// requiredLabels returns the labels that a generated node needs to match the selector. The second result is false if
// the requirements contradict each other.
func (s nodeSelector) requiredLabels() (labels.Set, bool) {
	required := labels.Set{}
	defaults := new(node).allLabels()
	for _, r := range s {
		if s.acceptsKey(r.Key(), defaults) {
			continue
		}
		examples := s.examples(r.Key())
		i := slices.IndexFunc(examples, func(set labels.Set) bool { return len(set) > 0 && s.acceptsKey(r.Key(), set) })
		if i < 0 {
			return nil, false
		}
		required = labels.Merge(required, examples[i])
	}
	return required, true
}

// includes reports whether s selects every node that the other selector selects, whatever labels the nodes have.
func (s nodeSelector) includes(other nodeSelector) bool {
	both := slices.Concat(s, other)
	for _, r := range s {
		for _, set := range both.examples(r.Key()) {
			if other.acceptsKey(r.Key(), set) && !r.Matches(set) {
				return false
			}
		}
	}
	return true
}
