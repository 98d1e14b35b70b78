package netpol

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// indexes lets a State find policies and Pods by label, which keeps queries fast when there are many of them. It is for
// a State that was created by netpol.Read. Each index is built when it is first needed.
type indexes struct {
	policiesByLabel map[label][]string // by namespace and requiredLabel of the podSelector
	podsByLabel     map[label][]*corev1.Pod
}

type label struct{ namespace, key, value string }

// requiredLabel returns one label that an object must have in order to match the selector s. It picks the entry of
// matchLabels whose key sorts first. It returns the zero label if s is nil or has no matchLabels.
func requiredLabel(s *metav1.LabelSelector) (one label) {
	if s != nil {
		for key, value := range s.MatchLabels { //determinism:ignore the smallest key wins
			if one.key == "" || key < one.key {
				one = label{key: key, value: value}
			}
		}
	}
	return one
}

// candidatePolicies returns the keys of the NetworkPolicies that may select pod, in no particular order. The result
// includes every policy that does select it.
func (s *State) candidatePolicies(pod *corev1.Pod) []string {
	if s.byNamespace == nil {
		return s.policiesOf(pod.Namespace)
	}
	if s.policiesByLabel == nil {
		s.policiesByLabel = map[label][]string{}
		for key, p := range s.Policies { //determinism:ignore the caller sorts the keys
			l := requiredLabel(&p.Spec.PodSelector)
			l.namespace = p.Namespace
			s.policiesByLabel[l] = append(s.policiesByLabel[l], key)
		}
	}
	keys := slices.Clone(s.policiesByLabel[label{namespace: pod.Namespace}])
	for key, value := range pod.Labels { //determinism:ignore the caller sorts the keys
		keys = append(keys, s.policiesByLabel[label{pod.Namespace, key, value}]...)
	}
	return keys
}

// candidatePods returns the Pods that selector may match, sorted by namespace. The result includes every Pod that does
// match.
func (s *State) candidatePods(selector *metav1.LabelSelector) []*corev1.Pod {
	if s.podsByLabel == nil {
		s.podsByLabel = map[label][]*corev1.Pod{}
		byNamespace := func(a, b *corev1.Pod) int { return strings.Compare(a.Namespace, b.Namespace) }
		for _, pod := range slices.SortedFunc(maps.Values(s.Pods), byNamespace) {
			s.podsByLabel[label{}] = append(s.podsByLabel[label{}], pod)
			for key, value := range pod.Labels {
				s.podsByLabel[label{key: key, value: value}] = append(s.podsByLabel[label{key: key, value: value}], pod)
			}
		}
	}
	return s.podsByLabel[requiredLabel(selector)]
}
