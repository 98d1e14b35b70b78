package shell

import (
	"strings"

	"towtank/agent/boundary"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/state"
)

// dropCounts has the series of the metric policy_denied_packets_total. A series ends when its policy is deleted.
type dropCounts struct {
	state   *state.State
	packets map[dropSeries]uint64
}

type dropSeries struct {
	direction rule.Direction
	policy    rule.PolicyRef // zero for the packets that count for no policy
}

func newDropCounts(s *state.State) *dropCounts {
	c := &dropCounts{state: s, packets: map[dropSeries]uint64{}}
	endSeriesOnDeletion(c, boundary.KindNetworkPolicy, s.NetworkPolicies)
	endSeriesOnDeletion(c, boundary.KindClusterNetworkPolicy, s.ClusterPolicies)
	return c
}

func endSeriesOnDeletion[P any](c *dropCounts, kind string, policies reads.Mutable[string, *P]) {
	policies.Follow(func(key string, _, _ *P, _, exists bool) {
		if !exists {
			policy := rule.PolicyRef{Kind: kind, Key: key}
			delete(c.packets, dropSeries{rule.Ingress, policy})
			delete(c.packets, dropSeries{rule.Egress, policy})
		}
	})
}

// isDeleted reports whether policy names a policy that no longer exists.
func (c *dropCounts) isDeleted(policy rule.PolicyRef) bool {
	switch policy.Kind {
	case boundary.KindNetworkPolicy:
		return c.state.NetworkPolicies.Peek(policy.Key) == nil
	case boundary.KindClusterNetworkPolicy:
		return c.state.ClusterPolicies.Peek(policy.Key) == nil
	}
	return false
}

// add counts one packet. It counts for no policy if the policy was deleted, or if there are too many series.
func (c *dropCounts) add(series dropSeries) {
	isNew := c.packets[series] == 0
	if isNew && (len(c.packets) >= maxDrops || c.isDeleted(series.policy)) {
		series.policy = rule.PolicyRef{}
	}
	c.packets[series]++
}

// sample adds the series to the scrape s. It adds nothing if c is nil.
func (c *dropCounts) sample(s *sample, mode string) {
	if c == nil {
		return
	}
	for series, n := range c.packets {
		policy := strings.TrimSpace(series.policy.Kind + " " + series.policy.Key)
		s.counter("policy_denied_packets_total",
			"Number of packets that network policies dropped, or would have dropped in audit mode. At most 1,000 a "+
				"second are counted.", n, "direction", series.direction.String(), "policy", policy, "mode", mode)
	}
}
