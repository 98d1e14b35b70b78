package model

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/bitset"
	"towtank/internal/try/plan"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
)

// These constants mirror the limits that an agent puts on the NetworkPolicies of one namespace on one node. See
// docs/reference/policies.md.
const (
	budgetRules       = 10_000
	budgetFlows       = 100_000
	budgetSubjects    = 500_000
	budgetPeers       = plan.BudgetPeers
	budgetPeersPerPod = 50

	flowsOfRange = 30 // the most flows that one port range needs
)

// findOverBudget finds the namespaces whose NetworkPolicies may exceed an agent's limits on rules, flows and selected
// Pods. It records the Pods of each such namespace in c.OverBudget. It counts as if all Pods were on one node.
func (c *Cluster) findOverBudget() {
	type use struct{ rules, flows, subjects, peers int }
	used := map[string]use{}
	for _, p := range c.Enforced {
		if p.Computed {
			continue
		}
		u, subjects := used[p.Subject.Namespace], c.selectedPods(p.Subject).Len()
		for _, r := range slices.Concat(p.Rules[:]...) {
			u.rules++
			u.subjects += subjects
			u.flows += len(r.Pods)
			peers := 0
			for _, s := range r.Pods {
				peers += c.chargedPods(s)
			}
			for _, port := range r.Ports {
				switch {
				case port.Name != "" && r.Everybody:
					u.flows += subjects
					u.peers += len(c.EveryPod)
				case port.Name != "":
					u.flows += subjects
					u.peers += max(peers, len(r.Networks.Blocks)*len(c.EveryPod))
				case port.First != port.Last:
					u.flows += flowsOfRange
				default:
					u.flows++
				}
			}
			for _, b := range r.Networks.Blocks {
				u.flows += 1 + len(b.Except)*b.CIDR.Addr().BitLen()
			}
			u.peers += peers
		}
		used[p.Subject.Namespace] = u
	}
	for _, namespace := range lists.SortedKeys(used) {
		u := used[namespace]
		if namespace != "" && (u.rules > budgetRules || u.flows > budgetFlows || u.subjects > budgetSubjects ||
			u.peers > max(budgetPeers, budgetPeersPerPod*len(c.EveryPod))) {
			c.OverBudget = append(c.OverBudget, c.selectedPods(policy.PodsIn(namespace, nil)))
		}
	}
}

// chargedPods returns an upper bound for the number of Pods that a node charges for the peer selector s. Each node
// limits the total number of peer Pods in the NetworkPolicies of one namespace, and this number counts toward that
// limit.
func (c *Cluster) chargedPods(s *policy.Selector) int {
	n := c.selectedPods(policy.NewSelector(s.Namespace, s.Namespaces, labels.Everything())).Len()
	needs, _ := s.Pods.Requirements() // sorted by key
	for _, r := range needs {
		if values := r.ValuesUnsorted(); policy.IsPositive(r) && len(values) > 0 {
			with := 0
			for _, value := range values {
				with += len(c.byLabel[r.Key()+"="+value])
			}
			return min(n, with)
		}
	}
	return n
}

// MayBeOverBudget reports whether Pod p is in a namespace whose NetworkPolicies may exceed an agent's size limits. The
// agent would then refuse those policies. p may be nil.
func (c *Cluster) MayBeOverBudget(p *Pod) bool {
	return p != nil && slices.ContainsFunc(c.OverBudget, func(pods bitset.Set) bool { return pods.Has(p.Index) })
}
