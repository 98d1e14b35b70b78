package checks

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/finding"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
	"towtank/lib/spelling"
	"towtank/sim/netpol"
)

var selectorMatchesNothing = &Check{
	ID:    finding.MatchesNothing,
	Level: finding.Warning,
	Doc: "A selector of a policy matches no Pod or node of the input, or a rule names a Service that it lacks. " +
		"It is a note if the selector is for a namespace that the input does not have.",
	Remedy: "Correct the labels, or add the Pods to the input. If they are deployed separately, ignore this " +
		"check.",
	Run: func(p *Pass) { p.reportMistakes(netpol.MatchesNothing) },
}

// selectsAbsentNamespace reports whether a policy probably refers to a namespace that is deployed separately from the
// manifests. m describes a peer (an entry of "from" or "to") of that policy which matches no Pod. The result is false
// if the peer's selectors seem meant for a namespace or a Pod in the manifests, for example because a name is
// misspelled.
func (p *Pass) selectsAbsentNamespace(m netpol.Mistake) bool {
	if m.Namespaces == nil || p.Plan == nil {
		return false
	}
	peer := policy.PodsOf(m.Namespaces, m.Pods)
	names := p.Plan.Namespaces()
	for _, name := range names {
		if peer.InNamespace(name, p.Namespaces[name]) {
			return selectsOtherNamespace(peer.Namespaces, names) && !p.resemblesPod(peer.Pods)
		}
	}
	// Another namespace of the input may only lack the label.
	isName := func(r labels.Requirement) bool { return r.Key() == corev1.LabelMetadataName || r.Key() == "name" }
	if needs, _ := peer.Namespaces.Requirements(); len(names) > 1 && !slices.ContainsFunc(needs, isName) {
		return false
	}
	for _, value := range m.Namespaces.MatchLabels {
		if slices.Contains(names, value) || spelling.Hint(value, names) != "" {
			return false
		}
	}
	return peer.Pods.Empty() || !slices.ContainsFunc(p.EveryPod, func(pod *model.Pod) bool {
		return pod.Of.Assumed == nil && peer.Pods.Matches(labels.Set(pod.Labels))
	})
}

// selectsOtherNamespace reports whether a namespaceSelector also matches a namespace that has no special labels, and is
// not among the given names.
func selectsOtherNamespace(selector labels.Selector, names []string) bool {
	candidates := []string{"any other name"}
	requirements, _ := selector.Requirements()
	for _, r := range requirements {
		candidates = append(candidates, r.ValuesUnsorted()...)
	}
	return slices.ContainsFunc(candidates, func(name string) bool {
		return !slices.Contains(names, name) && selector.Matches(labels.Set{corev1.LabelMetadataName: name})
	})
}

// resemblesPod reports whether a podSelector matches a Pod of the input, or would match one without a spelling mistake.
func (p *Pass) resemblesPod(selector labels.Selector) bool {
	requirements, _ := selector.Requirements()
	return len(requirements) > 0 && slices.ContainsFunc(p.EveryPod, func(pod *model.Pod) bool {
		excludes := func(r labels.Requirement) bool { return !nearlyMatches(r, pod.Labels) }
		return pod.Of.Assumed == nil && !slices.ContainsFunc(requirements, excludes)
	})
}

// nearlyMatches reports whether the labels meet the requirement r, apart from a spelling mistake in a key or a value.
func nearlyMatches(r labels.Requirement, set labels.Set) bool {
	for key, value := range set {
		corrected := labels.Set{r.Key(): cmp.Or(spelling.Closest(value, r.Values().List()), value)}
		// A common prefix would make unrelated keys look alike, so allow only one edit.
		if spelling.Distance(key, r.Key()) <= 1 && r.Matches(corrected) {
			return true
		}
	}
	return r.Matches(set)
}
