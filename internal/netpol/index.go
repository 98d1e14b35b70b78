package netpol

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// indexes keep the cost of a question to a State of the API from growing with the number of policies and Pods. Each is
// made when it is first needed.
type indexes struct {
	policiesByLabel map[label][]string // in the policy's namespace; the zero label has those that need none
	podsByLabel     map[label][]*corev1.Pod
}

type label struct{ namespace, key, value string }

// requiredLabel returns a label that every object has which a selector takes, or the zero label.
func requiredLabel(s *metav1.LabelSelector) (one label) {
	if s != nil {
		for key, value := range s.MatchLabels {
			if one.key == "" || key < one.key {
				one = label{key: key, value: value}
			}
		}
	}
	return one
}

// candidatePolicies returns the keys of some NetworkPolicies, in no order, among which are all that select a Pod.
func (s *State) candidatePolicies(pod *corev1.Pod) []string {
	if s.byNamespace == nil {
		return s.policiesOf(pod.Namespace)
	}
	if s.policiesByLabel == nil {
		s.policiesByLabel = map[label][]string{}
		for key, p := range s.Policies {
			l := requiredLabel(&p.Spec.PodSelector)
			l.namespace = p.Namespace
			s.policiesByLabel[l] = append(s.policiesByLabel[l], key)
		}
	}
	keys := slices.Clone(s.policiesByLabel[label{namespace: pod.Namespace}])
	for key, value := range pod.Labels {
		keys = append(keys, s.policiesByLabel[label{pod.Namespace, key, value}]...)
	}
	return keys
}

// candidatePods returns some Pods of any namespace, in no order, among which are all that a selector takes.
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
