package rule

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	api "sigs.k8s.io/network-policy-api/apis/v1beta1"

	"towtank/agent/boundary"
	"towtank/datapath/openflow"
)

// These constants map the rules of ClusterNetworkPolicies to ranks, which give their order of evaluation (see Place).
// Each of the 1,001 policy priorities has its own range of ranks. Within a range, the ranks stand for Deny, Pass and
// Allow in turn.
//
// A rule takes the first rank that has its verdict and is not lower than the previous rule's rank. Each rule advances
// by at most two ranks, so the API's maximum of 25 rules needs 51. A rule's rank thus never depends on another policy.
const (
	ranksPerPriority = 63
	maxPriority      = 1000
	LastRank         = (maxPriority+1)*ranksPerPriority - 1
)

var errUnknown = errors.New("it has no field that this version knows")

// Subject returns the selector of the Pods that a ClusterNetworkPolicy applies to.
func Subject(cnp *api.ClusterNetworkPolicy) (Selector, error) {
	return clusterPods(api.ClusterNetworkPolicyEgressPeer{
		Namespaces: cnp.Spec.Subject.Namespaces, Pods: cnp.Spec.Subject.Pods})
}

// FromClusterPolicy converts a ClusterNetworkPolicy to a Policy. A rule with a peer or protocol that cannot be
// interpreted fails closed, as the API requires: an Accept rule matches nothing, and any other rule denies everything
// in its direction. An unknown action counts as Deny.
func FromClusterPolicy(cnp *api.ClusterNetworkPolicy) *Policy {
	p := &Policy{}
	tier := Admin
	if cnp.Spec.Tier == api.BaselineTier {
		tier = Baseline
	}
	if _, err := Subject(cnp); err != nil {
		p.Faults = append(p.Faults, fmt.Sprintf("spec.subject selects no Pod: %v", err))
	}
	first := uint16(min(max(cnp.Spec.Priority, 0), maxPriority)) * ranksPerPriority
	var ranks [2]uint16
	add := func(r Rule, matches bool) {
		if !matches {
			return
		}
		rank := &ranks[r.Direction]
		*rank += (uint16(r.Verdict) + 3 - *rank%3) % 3
		if *rank >= ranksPerPriority {
			*rank -= 3 // more rules than the API allows
		}
		r.Tier = tier
		r.Rank = first + *rank
		p.Rules = append(p.Rules, r)
	}
	for i, r := range cnp.Spec.Egress {
		add(p.parseClusterRule(Egress, i, r.Action, r.To, r.Protocols))
	}
	for i, r := range cnp.Spec.Ingress {
		var peers []api.ClusterNetworkPolicyEgressPeer
		for _, from := range r.From {
			peers = append(peers, api.ClusterNetworkPolicyEgressPeer{Namespaces: from.Namespaces, Pods: from.Pods})
		}
		add(p.parseClusterRule(Ingress, i, r.Action, peers, r.Protocols))
	}
	return p
}

// parseClusterRule converts one rule of a ClusterNetworkPolicy, and reports whether the rule should be kept. It returns
// false for a rule that has no peers, and for an Accept rule with an error. The parameter i is the rule's index among
// the rules of direction d. The result has no tier or rank yet. Errors are appended to p.Faults.
func (p *Policy) parseClusterRule(d Direction, i int, action api.ClusterNetworkPolicyRuleAction,
	peers []api.ClusterNetworkPolicyEgressPeer, protocols []api.ClusterNetworkPolicyProtocol,
) (Rule, bool) {
	empty := Rule{Place: Place{Direction: d, Verdict: Deny}, Name: path(d, i)}
	r := empty
	switch action {
	case api.ClusterNetworkPolicyRuleActionAccept:
		r.Verdict = Allow
	case api.ClusterNetworkPolicyRuleActionPass:
		r.Verdict = Pass
	}
	var fault error
	for j, peer := range peers {
		if err := r.addClusterPeer(peer); err != nil {
			fault = cmp.Or(fault, fmt.Errorf("%s[%d]: %w", [...]string{"to", "from"}[d], j, err))
		}
	}
	for j, protocol := range protocols {
		if !r.addProtocol(protocol) {
			fault = cmp.Or(fault, fmt.Errorf("protocols[%d]: it names no port that this version knows", j))
		}
	}
	switch {
	case fault == nil:
		return r, !r.AnyPeer()
	case r.Verdict == Allow:
		p.Faults = append(p.Faults, fmt.Sprintf("spec.%s.%v: the rule matches nothing", r.Name, fault))
		return r, false
	}
	p.Faults = append(p.Faults, fmt.Sprintf("spec.%s.%v: the rule denies all %s", r.Name, fault, d))
	return empty, true
}

func clusterPods(peer api.ClusterNetworkPolicyEgressPeer) (Selector, error) {
	switch {
	case peer.Pods != nil:
		return podSelector("", &peer.Pods.PodSelector, &peer.Pods.NamespaceSelector)
	case peer.Namespaces != nil:
		return podSelector("", nil, peer.Namespaces)
	}
	return Selector{}, errUnknown
}

func (r *Rule) addClusterPeer(peer api.ClusterNetworkPolicyEgressPeer) error {
	switch {
	case len(peer.DomainNames) > 0 && r.Verdict != Allow:
		return errors.New("domainNames are allowed only in Accept rules")
	case len(peer.DomainNames) > 0:
		return r.addDomains(peer.DomainNames)
	case peer.Nodes != nil:
		s, err := newSelector("Nodes", peer.Nodes)
		r.Nodes = append(r.Nodes, s)
		return err
	case len(peer.Networks) == 0:
		s, err := clusterPods(peer)
		r.Pods = append(r.Pods, s)
		return err
	}
	for _, text := range peer.Networks {
		network, err := boundary.ParsePrefix(string(text))
		if err != nil {
			return err
		}
		r.Networks = append(r.Networks, network.Masked())
	}
	return nil
}

func (r *Rule) addDomains(names []api.DomainName) error {
	for _, name := range names {
		pattern := strings.TrimSuffix(strings.ToLower(string(name)), ".")
		if rest := strings.TrimPrefix(pattern, "*."); rest == "" || strings.Contains(rest, "*") {
			return fmt.Errorf("%q is not a domain name", name)
		}
		r.Domains = append(r.Domains, pattern)
	}
	return nil
}

// addProtocol adds the numbered or named ports of the protocol entry p to the rule. It returns false if a port number
// is invalid, or if the entry has neither a known protocol nor a named port.
func (r *Rule) addProtocol(p api.ClusterNetworkPolicyProtocol) bool {
	add := func(proto uint8, port *api.Port) bool {
		switch {
		case port == nil:
			return r.addRange(proto, 0, 0xffff)
		case port.Range != nil:
			return r.addRange(proto, port.Range.Start, port.Range.End)
		}
		return port.Number != 0 && r.addRange(proto, port.Number, port.Number)
	}
	switch {
	case p.TCP != nil:
		return add(openflow.ProtoTCP, p.TCP.DestinationPort)
	case p.UDP != nil:
		return add(openflow.ProtoUDP, p.UDP.DestinationPort)
	case p.SCTP != nil:
		return add(openflow.ProtoSCTP, p.SCTP.DestinationPort)
	case p.DestinationNamedPort != "":
		r.Names = append(r.Names, PortName{Name: p.DestinationNamedPort})
		return true
	}
	return false
}
