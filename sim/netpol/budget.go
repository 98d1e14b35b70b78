package netpol

import "net/netip"

// The documented limits on the size of one namespace's NetworkPolicies on a node (docs/reference/policies.md). Together
// they are called the namespace's budget.
const (
	budgetRules       = 10_000
	budgetFlows       = 100_000
	budgetSubjects    = 500_000
	budgetPeers       = 1_000_000
	budgetPeersPerPod = 50

	masksOfRange = 30 // a range of ports needs at most this many flows
)

// MayExceedBudget reports whether the NetworkPolicies of a namespace may be too large for a node to install. It checks
// the namespace of the client of the connection c if d is Egress, and the namespace of the server if d is Ingress. The
// size is overestimated, so false means that the node must enforce the policies.
func (s *State) MayExceedBudget(d Direction, c Connection) bool {
	subject, _ := c.ends(d)
	if s == nil || s.Pods[subject.Pod] == nil {
		return false
	}
	var rules, flows, selectors, subjects int
	namespace := s.Pods[subject.Pod].Namespace
	for _, p := range s.Pods {
		if p.Namespace == namespace {
			subjects++
		}
	}
	for _, key := range s.policiesOf(namespace) {
		for _, direction := range []Direction{Ingress, Egress} {
			for _, r := range rulesOf(s.Policies[key], direction) {
				f, n := r.size(subjects)
				rules++
				flows += f
				selectors += n
			}
		}
	}
	pods := len(s.Peers)
	if s.Node != "" {
		pods += len(s.Pods)
	}
	tooManyRules := rules > budgetRules || rules*subjects > budgetSubjects
	tooManyFlows := flows+selectors > budgetFlows
	tooManyPeers := selectors > budgetPeersPerPod && selectors*pods > budgetPeers
	return tooManyRules || tooManyFlows || tooManyPeers
}

// size estimates the cost of the rule r, as two upper bounds. The result flows is the number of OpenFlow flows for the
// rule's networks and ports. The result selectors is the number of Pod selectors that must be evaluated, including
// extra evaluations for named ports. The parameter subjects is the number of Pods that the rule may apply to.
func (r *rule) size(subjects int) (flows, selectors int) {
	names := 0
	for _, p := range r.ports {
		switch {
		case p.name != "":
			names++
		case p.first != p.last:
			flows += masksOfRange
		default:
			flows++
		}
	}
	for _, p := range r.peers {
		if p.isPods() {
			selectors++
		}
		flows += len(p.networks)
		for _, text := range p.except {
			network, _ := netip.ParsePrefix(text)
			flows += max(network.Bits(), 0)
		}
	}
	return flows + names*subjects, selectors + max(selectors, 1)*names
}
