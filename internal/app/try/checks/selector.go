package checks

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/app/try/finding"
	"towtank/internal/app/try/model"
	"towtank/internal/app/try/policy"
	"towtank/internal/lib/spelling"
	"towtank/internal/sim/netpol"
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
			return false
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
