package addresses

import (
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// derivePools maintains the tables poolSelectors and poolNodes. A change to a Node costs one comparison for each pool,
// and recomputes only the pools that the Node has entered or left.
func (v *view) derivePools() {
	v.poolSelectors = reads.Project(v.Pools, func(_ string, pool *v1beta1.ExternalIPPoolSpec) (labels.Selector, bool) {
		selector, err := metav1.LabelSelectorAsSelector(&pool.NodeSelector)
		return selector, err == nil
	})
	rules := reads.Each(v.poolSelectors, strings.Compare, func(pool string) {
		selector, exists := v.poolSelectors.Lookup(pool)
		if !exists {
			v.poolNodes.Delete(pool)
			return
		}
		nodes := reads.Keys(v.NodeTraits.Keyed, strings.Compare)
		v.poolNodes.Set(pool, slices.DeleteFunc(nodes, func(node string) bool {
			return !selects(selector, v.NodeTraits.Peek(node))
		}))
	})
	v.NodeTraits.Follow(func(_ string, was, is *state.Traits, _, _ bool) {
		//determinism:ignore rules run in the order of their keys
		for pool, selector := range v.poolSelectors.All() {
			if selects(selector, was) != selects(selector, is) {
				rules.Requeue(pool)
			}
		}
	})
}

// selects reports whether a pool's node selector matches a node. It is false if either is nil.
func selects(selector labels.Selector, node *state.Traits) bool {
	return selector != nil && node != nil && selector.Matches(labels.Set(node.Labels))
}

// isSelected reports whether all pools from which the Egress has addresses select the named node. It is false if a pool
// does not exist or has an invalid selector. An unset selector matches every node, like an empty one.
func (v *view) isSelected(e *v1beta1.Egress, node string) bool {
	traits := v.NodeTraits.Get(node)
	return traits != nil && !slices.ContainsFunc(sourcesOf(v.View, e), func(s source) bool {
		return s.pool != "" && !selects(v.poolSelectors.Get(s.pool), traits)
	})
}

// selectedNodes returns the sorted nodes that all pools of the Egress select. The caller may modify the result.
func (v *view) selectedNodes(e *v1beta1.Egress) (nodes []string) {
	isFirst := true
	for _, s := range sourcesOf(v.View, e) {
		if s.pool == "" {
			continue
		}
		ofPool := v.poolNodes.Get(s.pool)
		if isFirst {
			nodes = slices.Clone(ofPool)
			isFirst = false
			continue
		}
		nodes = slices.DeleteFunc(nodes, func(node string) bool {
			_, found := slices.BinarySearch(ofPool, node)
			return !found
		})
	}
	return nodes
}

// membersOf returns the sorted live nodes that all pools of the Egress select. It omits Windows nodes.
func (v *view) membersOf(e *v1beta1.Egress) []string {
	return slices.DeleteFunc(v.selectedNodes(e), func(node string) bool {
		return !v.IsAlive(node) || v.NodeTraits.Get(node).Windows()
	})
}

// eligible returns the sorted live nodes that all pools of the Egress select, and that can forward traffic. It omits
// Windows nodes.
func (v *view) eligible(e *v1beta1.Egress) []string {
	return slices.DeleteFunc(v.membersOf(e), v.cannotForward)
}

func (v *view) cannotForward(node string) bool { return v.member(node).Readiness == boundary.Unable }

// capacity returns the maximum number of pool addresses on the named node. An annotation on the Node overrides the
// configured MaxEgressIPsPerNode, if it is a number from 0 to config.MaxMarks.
func (v *view) capacity(node string) int {
	if traits := v.NodeTraits.Get(node); traits != nil && traits.MaxEgressIPs != "" {
		if i, err := strconv.Atoi(traits.MaxEgressIPs); err == nil && i >= 0 && i <= config.MaxMarks {
			return i
		}
	}
	return v.Cfg.MaxEgressIPsPerNode
}
