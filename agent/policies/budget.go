package policies

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/policies/rule"
	"towtank/agent/reads"
	"towtank/agent/selection"
)

// These limits are the budget for the NetworkPolicies of one namespace on one node. Only the policies that select a Pod
// on that node count. rule.MaxFlows is a further limit, on the number of flows.
//
// If a namespace exceeds a limit, its Pods stay isolated but its rules are not installed. So a namespace cannot exhaust
// the memory of the agent or the switch. ClusterNetworkPolicies are written by administrators and have no budget.
const (
	maxRules    = 10_000
	maxSubjects = 500_000
	// The peer selectors may cover maxPeers Pods in total, or every Pod of the cluster peersPerPod times if that is
	// more.
	maxPeers    = 1_000_000
	peersPerPod = 50
)

// policyCost is the size of one NetworkPolicy, as counted against its namespace's limits on rules, flows and selected
// Pods.
type policyCost struct {
	rules, flows int
	portNames    int // named ports in ingress rules; each needs a flow for every subject
	selectorUses int // uses of peer selectors
	peers        []peerCost
}

// peerCost is the cost of one peer selector in a NetworkPolicy. It has the set of Pods that the selector may match, and
// how many times each of these Pods counts against the namespace's limit.
type peerCost struct {
	scope selection.Scope
	times int
}

func costOf(p *rule.Policy) *policyCost {
	c := &policyCost{rules: len(p.Rules)}
	if p.TooLarge {
		c.flows = rule.MaxFlows + 1
		return c
	}
	use := func(selectors []rule.Selector, times int) {
		for _, s := range selectors {
			c.peers = append(c.peers, peerCost{selection.ScopeOf(s.Namespace, s.Labels, s.Namespaces), times})
			c.selectorUses += times
		}
	}
	for i := range p.Rules {
		r := &p.Rules[i]
		use(r.Pods, 1)
		use(namedPortSelectors(r), len(r.Names))
		if r.Direction == rule.Ingress {
			c.portNames += len(r.Names)
		}
		c.flows += len(r.Networks)
		for _, ports := range r.Ports {
			c.flows += len(ports.Masked())
		}
	}
	c.flows += c.selectorUses
	return c
}

// budgetExcess describes the size limit that the NetworkPolicies of a namespace exceed.
type budgetExcess struct {
	namespace string
	limit     string
	largest   string // the name of the policy that costs most
}

func (x budgetExcess) String() string {
	const format = "the NetworkPolicies of namespace %s are over their budget of %s. Their Pods stay isolated, and " +
		"none of their rules allows anything. The largest policy is %s"
	return fmt.Sprintf(format, x.namespace, x.limit, x.largest)
}

// budgetUsage is the total size of a namespace's NetworkPolicies on this node, which is compared with the per-namespace
// limits.
type budgetUsage struct {
	policies, rules, flows, subjects, selectorUses int
	// changes counts the writes, so that readers are also notified when a policy's peers change but the sums do not.
	changes int
}

func (u *budgetUsage) add(c *policyCost, selected, sign int) {
	if c != nil {
		u.policies += sign
		u.rules += sign * c.rules
		u.flows += sign * (c.flows + c.portNames*selected)
		u.subjects += sign * c.rules * selected
		u.selectorUses += sign * c.selectorUses
	}
}

// coverageBound is a cached upper bound on the number of Pods that the peer selectors of a namespace may match, summed
// over the selectors. It also has the value of enforcer.podChanges at the time when the bound was computed.
type coverageBound struct{ pods, podChanges int }

// currentBound returns an upper bound on the number of Pods that a namespace's peer selectors may match now, without
// counting the Pods. selectorUses is how many times the namespace's policies use such a selector. The result is the
// cached bound n, plus selectorUses for each Pod change since n was computed.
func (e *enforcer) currentBound(n coverageBound, selectorUses int) int {
	return n.pods + (e.podChanges-n.podChanges)*selectorUses
}

func namespaceOfPolicy(name string) string {
	return namespaceOf(strings.TrimPrefix(name, namespacedPrefix))
}

// deriveUsage returns a table with the total size of the NetworkPolicies of each namespace. The table is updated
// incrementally when a policy changes, and when a policy starts or stops applying to a local Pod.
func (e *enforcer) deriveUsage(costs *reads.Table[string, *policyCost]) *reads.Table[string, budgetUsage] {
	used := reads.Over(e.Graph, map[string]budgetUsage{}, reads.Identical)
	replace := func(name string, was, is *policyCost, wasSelected, isSelected int) {
		u := used.Peek(namespaceOfPolicy(name))
		u.add(was, wasSelected, -1)
		u.add(is, isSelected, 1)
		u.changes++
		used.Put(namespaceOfPolicy(name), u, u.policies > 0)
	}
	e.subjectCounts.Follow(func(name string, was, is int, _, _ bool) {
		if c := costs.Peek(name); c != nil {
			replace(name, c, c, was, is)
		}
	})
	costs.Follow(func(name string, was, is *policyCost, _, _ bool) {
		namespace := namespaceOfPolicy(name)
		if n, known := e.covered[namespace]; known {
			bound := e.currentBound(n, used.Peek(namespace).selectorUses)
			e.covered[namespace] = coverageBound{bound - e.coveredBy(was) + e.coveredBy(is), e.podChanges}
		}
		replace(name, was, is, e.subjectCounts.Peek(name), e.subjectCounts.Peek(name))
	})
	e.members.Follow(func(string, *member, *member, bool, bool) { e.podChanges++ })
	e.Namespaces.Follow(func(string, *corev1.Namespace, *corev1.Namespace, bool, bool) { clear(e.covered) })
	return used.Table
}

// deriveBudgets keeps e.overBudget up to date with the namespaces whose NetworkPolicies exceed a size limit, such as
// maxRules.
func (e *enforcer) deriveBudgets(costs *reads.Table[string, *policyCost]) {
	used := e.deriveUsage(costs)
	policiesIn := reads.Index(costs, strings.Compare, func(name string, _ *policyCost, add func(string, string)) {
		add(namespaceOfPolicy(name), name)
	})
	reads.Each(policiesIn, strings.Compare, func(namespace string) {
		// The usage row changes with every cost in the namespace, so the rule need not depend on each cost.
		x := budgetExcess{namespace: namespace}
		x.limit = e.exceededLimit(namespace, used.Get(namespace), policiesIn.Get(namespace), costs)
		if x.limit == "" {
			e.overBudget.Delete(namespace)
			return
		}
		largestSize := -1
		for _, name := range policiesIn.Get(namespace) {
			c := costs.Peek(name)
			if size := c.rules + c.flows + c.portNames; size > largestSize {
				largestSize, x.largest = size, strings.TrimPrefix(name, namespacedPrefix+namespace+"/")
			}
		}
		e.overBudget.Set(namespace, x)
	})
}

// exceededLimit returns a description of the size limit that the NetworkPolicies of the namespace exceed, or "" if they
// exceed none. It reads as few tables as possible, so that an ordinary namespace is not checked again when a Pod on
// another node changes.
func (e *enforcer) exceededLimit(
	namespace string, u budgetUsage, policies []string, costs *reads.Table[string, *policyCost],
) string {
	switch {
	case u.rules > maxRules:
		return fmt.Sprintf("%d rules", maxRules)
	case u.flows > rule.MaxFlows:
		return fmt.Sprintf("%d flows for networks, ports and selectors", rule.MaxFlows)
	case u.subjects > maxSubjects:
		return fmt.Sprintf("%d pairs of a rule and a selected Pod", maxSubjects)
	case u.selectorUses <= peersPerPod || u.selectorUses*e.members.Len() <= maxPeers:
		e.needsPodCount.Delete(namespace)
		return ""
	}
	limit := max(maxPeers, peersPerPod*len(e.members.All()))
	e.Namespaces.All() // the size of a scope also depends on their labels
	if n, known := e.covered[namespace]; known && e.currentBound(n, u.selectorUses) <= limit {
		return ""
	}
	covered := 0
	for i := 0; i < len(policies) && covered <= limit; i++ {
		covered += e.coveredBy(costs.Peek(policies[i]))
	}
	if covered > limit {
		e.needsPodCount.Set(namespace, true) // the limit may rise once all Pods are known
		return fmt.Sprintf("%d Pods in peer selectors (or %d per Pod of the cluster)", maxPeers, peersPerPod)
	}
	e.covered[namespace] = coverageBound{covered, e.podChanges}
	return ""
}

// coveredBy returns an upper bound on the number of Pods that the peer selectors of one policy match, summed over all
// uses of the selectors. The parameter c is that policy's cost, and may be nil.
func (e *enforcer) coveredBy(c *policyCost) (pods int) {
	if c == nil {
		return 0
	}
	for _, p := range c.peers {
		pods += p.times * e.peers.Size(p.scope)
	}
	return pods
}

// isAdmitted reports whether the rules of the named policy should be enforced. That is always true for a
// ClusterNetworkPolicy. For a NetworkPolicy, the policies of its namespace must not exceed their size limits. If the
// NetworkPolicy selects Pods as peers, these Pods must also have been listed, because the policy's size is
// unknown until then.
func (e *enforcer) isAdmitted(name string) bool {
	key, isNamespaced := strings.CutPrefix(name, namespacedPrefix)
	if !isNamespaced {
		return true
	}
	return !e.overBudget.Has(namespaceOf(key)) && (!e.withPodPeers.Has(name) || e.isSized(name, key))
}

// isSized reports whether the peers of a NetworkPolicy have been listed since it last changed. The policy is given by
// its name and by its namespace/name key. The result stays true while other policies wait for further Pods.
func (e *enforcer) isSized(name, key string) bool {
	current := e.NetworkPolicies.Get(key)
	if e.sized[name] != current && !e.awaitsPeers.Get() {
		e.sized[name] = current
	}
	return e.sized[name] == current
}
