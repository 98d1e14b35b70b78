package policies

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// Above either of these limits, the agent watches all Pods instead of the Pods of each Namespace.
const (
	// maxSelectedNamespaces limits the Namespaces that only namespace selectors need. The Namespaces in which a
	// NetworkPolicy selects its own peers do not count, because each of them has a Pod on this node.
	maxSelectedNamespaces = 32
	// maxPeerLocations limits the distinct selectors that are evaluated when a Namespace changes.
	maxPeerLocations = 512
)

// peerLocation says where a selector of the named policy looks for Pods: in one namespace, in the Namespaces with
// certain labels, or everywhere if neither is set.
type peerLocation struct {
	policy    string
	namespace string
	labels    *metav1.LabelSelector
}

// key is the same for equal locations of different policies.
func (l peerLocation) key() string { return l.namespace + "/" + metav1.FormatLabelSelector(l.labels) }

// peerLocationsOf returns the distinct locations of the Pods that the named policy p needs as peers, or for resolving
// named ports. It stops once there are more than maxPeerLocations.
func peerLocationsOf(name string, p *rule.Policy) (locations []peerLocation) {
	seen := map[string]bool{}
	for i := range p.Rules {
		for _, s := range selectorsOf(&p.Rules[i]) {
			location := peerLocation{name, s.Namespace, s.Namespaces}
			if key := location.key(); !seen[key] {
				seen[key] = true
				locations = append(locations, location)
			}
			if len(locations) > maxPeerLocations {
				return locations
			}
		}
	}
	return locations
}

// deriveNeededNamespaces keeps e.neededNamespaces up to date with the policies that apply to a Pod on this node.
func (e *enforcer) deriveNeededNamespaces(summaries *reads.Table[string, *policySummary]) {
	byPolicy := func(a, b peerLocation) int { return strings.Compare(a.policy, b.policy) }
	locations := reads.Index(summaries, byPolicy, func(_ string, s *policySummary, add func(string, peerLocation)) {
		for _, location := range s.peerLocations {
			add(location.key(), location)
		}
	})
	e.Graph.Rule(func() { reads.Replace(e.neededNamespaces, e.namespacesAt(locations)) })
}

// namespacesAt returns the Namespaces whose Pods must be watched for the given locations. If there are too many, the
// result has only metav1.NamespaceAll.
func (e *enforcer) namespacesAt(locations *reads.Table[string, []peerLocation]) map[string]bool {
	if locations.Len() == 0 {
		return nil
	}
	all := map[string]bool{metav1.NamespaceAll: true}
	if !e.WatchesByNamespace || locations.Len() > maxPeerLocations || e.needsPodCount.Len() > 0 {
		return all
	}
	needed := map[string]bool{}
	var selectors []*metav1.LabelSelector
	for _, key := range reads.Keys(locations.Keyed, strings.Compare) {
		switch location := locations.Peek(key)[0]; {
		case location.namespace != "":
			needed[location.namespace] = true
		case location.labels != nil:
			selectors = append(selectors, location.labels)
		default:
			return all
		}
	}
	limit := len(needed) + maxSelectedNamespaces
	for _, selector := range selectors {
		maps.Copy(needed, e.selectNamespaces(selector))
		if len(needed) > limit {
			return all
		}
	}
	return needed
}

// selectNamespaces returns the names of the Namespaces that a selector matches.
func (e *enforcer) selectNamespaces(s *metav1.LabelSelector) map[string]bool {
	selector, _ := metav1.LabelSelectorAsSelector(s) // package rule has validated the selector
	selected := map[string]bool{}
	if name, isByName := selector.RequiresExactMatch(corev1.LabelMetadataName); isByName {
		if set, exists := e.View.Namespaces.Lookup(name); exists && selector.Matches(labels.Set(set)) {
			selected[name] = true
		}
		return selected
	}
	// The order does not matter, because the result is a set.
	for name, set := range e.View.Namespaces.All() {
		if selector.Matches(labels.Set(set)) {
			selected[name] = true
		}
	}
	return selected
}

// hasListedPeers reports whether the agent has received the Pods of all Namespaces that its policies need.
func (e *enforcer) hasListedPeers() bool {
	isMissing := func(namespace string) bool { return !e.PeersListed.Has(namespace) }
	return e.PeersListed.Has(metav1.NamespaceAll) ||
		!slices.ContainsFunc(reads.Keys(e.neededNamespaces.Keyed, strings.Compare), isMissing)
}
