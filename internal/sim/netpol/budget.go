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

// MayExceedBudget reports whether a node may refuse to install the NetworkPolicies that apply to the connection c,
// because they exceed the size limits of their namespace. That is the client's namespace for egress, and the server's
// for ingress. The size is overestimated, so false means that the node must enforce the policies.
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

// size returns upper bounds for the number of flows that the rule's networks and ports need, and for how often it uses
// peer selectors. subjects is the number of Pods that the rule may apply to.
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
