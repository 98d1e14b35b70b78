package netpol

import "net/netip"

// The budget of a namespace's NetworkPolicies on a node, as the manual states it.
const (
	budgetRules       = 10_000
	budgetFlows       = 100_000
	budgetSubjects    = 500_000
	budgetPeers       = 1_000_000
	budgetPeersPerPod = 50

	masksOfRange = 30 // a range of ports needs at most this many flows
)

// MayExceedBudget reports whether the NetworkPolicies in the namespace of the connection's subject are so large that
// its node may refuse to install their rules. It overestimates, so false means that the node must enforce them.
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
