package suggest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/replay"
)

// identifyingKeys lists the label keys that conventionally identify a workload.
var identifyingKeys = []string{
	"app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/component",
	"app", "k8s-app", "name", "component",
}

// selector is a label selector for the Pods of one namespace. A Pod must have all of matchLabels, and none of the
// values in notIn.
type selector struct {
	namespace   string
	matchLabels labels.Set
	notIn       map[string][]string
}

func (s selector) String() string { return fmt.Sprint(s.namespace, " ", s.matchLabels, " ", s.notIn) }

// matches reports whether the selector matches any Pod of a workload.
func (s selector) matches(w *replay.Workload) bool {
	return w.Namespace == s.namespace && slices.ContainsFunc(w.Pods, func(pod labels.Set) bool {
		for key, values := range s.notIn {
			if pod.Has(key) && slices.Contains(values, pod[key]) {
				return false
			}
		}
		for key, value := range s.matchLabels {
			if !pod.Has(key) || pod[key] != value {
				return false
			}
		}
		return true
	})
}

// selectorChooser chooses the labels by which policies select workloads.
type selectorChooser struct {
	inNamespace map[string][]*replay.Workload
}

func newSelectorChooser(needs *replay.Needs) *selectorChooser {
	s := &selectorChooser{inNamespace: map[string][]*replay.Workload{}}
	for _, w := range needs.Workloads {
		s.inNamespace[w.Namespace] = append(s.inNamespace[w.Namespace], w)
	}
	return s
}

// selectorFor returns a short label selector for the Pods of the workload w. The slice group lists further workloads
// that the selector may match, such as other versions of the same application. The result others lists the workloads
// outside that group that the selector matches anyway, because no label distinguishes them from w.
func (s *selectorChooser) selectorFor(
	w *replay.Workload, group []*replay.Workload,
) (out selector, others []*replay.Workload) {
	out = selector{namespace: w.Namespace, matchLabels: labels.Set{}, notIn: map[string][]string{}}
	for _, key := range identifyingKeys {
		if w.Labels.Has(key) {
			out.matchLabels[key] = w.Labels[key]
		}
	}
	if len(out.matchLabels) == 0 {
		maps.Copy(out.matchLabels, w.SelectorLabels)
	}
	if len(out.matchLabels) == 0 || w.Pods == nil {
		maps.Copy(out.matchLabels, w.Labels)
	}
	for _, other := range s.inNamespace[w.Namespace] {
		isUnrelated := other != w && !slices.Contains(group, other)
		if w.Pods != nil && isUnrelated && out.matches(other) && !out.exclude(other, w) {
			others = append(others, other)
		}
	}
	return out, slices.DeleteFunc(others, func(other *replay.Workload) bool { return !out.matches(other) })
}

// exclude adds one label requirement to the selector s, so that s still matches the workload w but no longer matches
// the workload passed as unwanted. It modifies the maps of s in place. If no label distinguishes the two workloads, it
// changes nothing and returns false.
func (s selector) exclude(unwanted, w *replay.Workload) bool {
	someHave := func(of *replay.Workload, key, value string) bool {
		return slices.ContainsFunc(of.Pods, func(pod labels.Set) bool { return pod.Has(key) && pod[key] == value })
	}
	// Labels that no release can change come first.
	for _, pair := range [][2]labels.Set{{w.SelectorLabels, unwanted.SelectorLabels}, {w.Labels, unwanted.Labels}} {
		own := pair[0]
		others := pair[1]
		for _, key := range slices.Sorted(maps.Keys(own)) {
			if !someHave(unwanted, key, own[key]) {
				s.matchLabels[key] = own[key]
				return true
			}
		}
		for _, key := range slices.Sorted(maps.Keys(others)) {
			if !someHave(w, key, others[key]) {
				s.notIn[key] = append(s.notIn[key], others[key])
				return true
			}
		}
	}
	return false
}

// Overlap records that the rules for a workload also apply to other Pods, because no label distinguishes them.
type Overlap struct {
	Workload *replay.Workload
	With     []*replay.Workload
	// Unlabelled is set if the workload has no stable label, so that its rules also apply to any new Pod in its
	// namespace.
	Unlabelled bool
}

func (o Overlap) String() string {
	var names []string
	for _, w := range o.With {
		names = append(names, w.String())
	}
	if o.Unlabelled {
		names = append(names, "new Pods in "+o.Workload.Namespace)
	}
	return fmt.Sprintf("The rules for %s also apply to %s: no label tells them apart.", o.Workload,
		strings.Join(names, ", "))
}

// review looks for problems with the label selectors of the workloads that are a client or a server in needs.List. The
// result overlaps has the workloads whose selector also matches other Pods, or that have no labels. The result warnings
// has a message for each selector label whose value may change with a new release.
func (s *selectorChooser) review(needs *replay.Needs) (overlaps []Overlap, warnings []string) {
	named := map[*replay.Workload]bool{}
	for _, need := range needs.List {
		named[need.From.Workload] = true
		named[need.To.Workload] = true
	}
	for _, w := range needs.Workloads {
		if !named[w] {
			continue
		}
		chosen, others := s.selectorFor(w, nil)
		if len(others) > 0 || len(w.Labels) == 0 {
			overlaps = append(overlaps, Overlap{w, others, len(w.Labels) == 0})
		}
		for _, key := range slices.Sorted(maps.Keys(chosen.matchLabels)) {
			if !w.SelectorLabels.Has(key) && !slices.Contains(identifyingKeys, key) {
				warnings = append(warnings, fmt.Sprintf("The selector for %s uses the label %s. Make sure that its "+
					"value stays the same in each release.", w, key))
			}
		}
	}
	return overlaps, warnings
}
