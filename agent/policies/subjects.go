package policies

import (
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	api "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// These prefixes start the name under which this package knows a NetworkPolicy or a ClusterNetworkPolicy. The object's
// key follows the prefix.
const (
	namespacedPrefix = boundary.KindNetworkPolicy + "/"
	clusterPrefix    = boundary.KindClusterNetworkPolicy + "/"
)

// deriveSubjects maintains the tables that record which policies apply to which local Pods. A NetworkPolicy is ignored
// while its namespace has no Pod on this node.
func (e *enforcer) deriveSubjects() {
	x := e.newIndex(isLocal, func(policy string, is bool) {
		count := e.subjectCounts.Peek(policy)
		if is {
			count++
		} else {
			count--
		}
		e.subjectCounts.Put(policy, count, count > 0)
		e.applied.Put(policy, true, count > 0)
	})
	e.ClusterPolicies.Follow(func(name string, _, cnp *api.ClusterNetworkPolicy, _, has bool) {
		var s rule.Selector
		if has {
			if subject, err := rule.Subject(cnp); err == nil {
				s = subject
			}
		}
		x.SetSelector(clusterPrefix+name, s.Labels, s.Namespaces)
	})

	policiesIn := reads.Index(e.NetworkPolicies.Table, strings.Compare,
		func(key string, _ *networkingv1.NetworkPolicy, add func(string, string)) { add(namespaceOf(key), key) })
	podsIn := reads.Index(e.members.Table, strings.Compare, func(name string, _ *member, add func(string, string)) {
		if isLocal(name) {
			add(namespaceOf(name), name)
		}
	})
	update := func(key string) {
		if np := e.NetworkPolicies.Peek(key); np != nil && podsIn.Holds(np.Namespace) {
			x.SetSelectorIn(namespacedPrefix+key, np.Namespace, &np.Spec.PodSelector, nil)
		} else {
			x.SetSelector(namespacedPrefix+key, nil, nil)
		}
	}
	e.NetworkPolicies.Follow(func(key string, _, _ *networkingv1.NetworkPolicy, _, _ bool) {
		if podsIn.Holds(namespaceOf(key)) {
			update(key)
		}
	})
	podsIn.OnKey(func(namespace string) {
		for _, key := range policiesIn.Peek(namespace) {
			update(key)
		}
	})

	reads.Each(e.View.SandboxesOf, strings.Compare, func(pod string) {
		isSubject := false
		ns := namespaceOf(pod)
		for _, name := range localMembers(pod) {
			m := e.members.Get(name)
			closed := false
			if m != nil {
				closedByNetworkPolicy := m.unknown && policiesIn.Has(ns)
				closed = closedByNetworkPolicy || ((m.unknown || !e.Namespaces.Has(ns)) && e.ClusterPolicies.Len() > 0)
			}
			e.closed.Put(name, true, closed)
			isSubject = isSubject || closed || slices.ContainsFunc(e.selectedBy.Get(name), isPolicy)
		}
		e.subjectPods.Put(pod, true, isSubject)
	})
}

// isPolicy reports whether an entry of enforcer.selectedBy is the name of a policy that applies to the Pod. The other
// entries are peer selectors that match the Pod.
func isPolicy(selector string) bool {
	return strings.HasPrefix(selector, namespacedPrefix) || strings.HasPrefix(selector, clusterPrefix)
}
