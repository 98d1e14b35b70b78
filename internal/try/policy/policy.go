// Package policy computes what network policies allow, as sets of ports. It sends no packet, so an answer covers every
// port, and it can be about a Pod that does not exist or an address that is not known.
//
//	NetworkPolicy, ClusterNetworkPolicy ─▶ translate.go ─▶ []*Policy ─▶ Evaluate(subject, peer) ─▶ Access
//
// It shares no code with the agent or with internal/netpol. Tests compare it with both.
package policy

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// Direction is as the Pod sees it that a policy selects.
type Direction int

// The directions.
const (
	Ingress Direction = iota
	Egress
)

func (d Direction) String() string { return [...]string{"ingress", "egress"}[d] }

// Tier orders policies. A connection that a tier does not decide goes on to the next one.
type Tier int

// The tiers.
const (
	// Foreign policies are those of other network plugins that are not translated. They may allow or deny anything.
	Foreign Tier = iota
	Admin
	// Namespaced policies deny what none of them allows.
	Namespaced
	Baseline
)

// Action is what a rule does with the connections that it matches.
type Action int

// The actions.
const (
	Allow Action = iota
	Deny
	Pass // skips the rest of the tier
)

// Policy is a policy of any API.
type Policy struct {
	// ID is as in "NetworkPolicy shop/db".
	ID, Name string
	Tier     Tier
	Priority int32
	// Computed is set for a policy of Cilium or Calico, which no simulated switch enforces. It is in the Namespaced
	// tier, may have any priority and Deny rules, and may select Pods of several namespaces.
	Computed bool
	// Subject is nil for a Foreign policy.
	Subject *Selector
	// Restricts says by direction whether the policy may deny connections.
	Restricts [2]bool
	Rules     [2][]*Rule
	// noDefaultDeny is set by direction if Cilium's enableDefaultDeny is false.
	noDefaultDeny [2]bool
}

// IsNetworkPolicy reports whether the policy is for one namespace, and only has rules that allow.
func (p *Policy) IsNetworkPolicy() bool { return p.Tier == Namespaced && !p.Computed }

// Isolates reports whether the policy denies the connections of a direction that no rule of its tier allows.
func (p *Policy) Isolates(d Direction) bool {
	return p.Tier == Namespaced && p.Restricts[d] && !p.noDefaultDeny[d]
}

// Compare orders policies as they are evaluated. The name only makes the order stable.
func Compare(a, b *Policy) int {
	return cmp.Or(cmp.Compare(a.Tier, b.Tier), cmp.Compare(a.Priority, b.Priority), strings.Compare(a.Name, b.Name))
}

// Rule matches any of its peers on any of its ports.
type Rule struct {
	// Policy has the rule at Index. It is nil for a rule that only says what to test.
	Policy *Policy
	Index  int
	Action Action

	Everybody bool
	Pods      []*Selector
	Networks  Networks
	Nodes     []labels.Selector
	Domains   []string // in lower case, without a final dot

	// The next fields are for computed policies. MayMatch says which other peers the rule may match. APIServer is set
	// if it names that, and Conditional if it has further conditions that are not translated.
	MayMatch               Peers
	APIServer, Conditional bool
	// skipsPods is set if its networks match no Pod, and proxy if it matches Cilium's proxy for routes.
	skipsPods, matchesProxy bool
	// dependsOnMasquerade is set if it may match a client outside only because a node may replace its address.
	dependsOnMasquerade bool

	// Ports is empty if the rule matches all ports.
	Ports []PortRange

	numbered PortSet
	named    []PortRange
}

// Peers is a kind of peers. Each kind includes the ones before it.
type Peers int

// The kinds.
const (
	Nobody   Peers = iota
	Machines       // nodes and the API server
	NonPods
	Anybody
)

func (e Endpoint) kind() Peers {
	switch {
	case e.Pod != nil, e.IsProxy: // only a peer that is not understood may match these
		return Anybody
	case e.Node != nil || e.MayBeNode:
		return Machines
	}
	return NonPods
}

// HasDomain reports whether the rule has an entry for a domain name.
func (r *Rule) HasDomain(name string) bool {
	return slices.ContainsFunc(r.Domains, func(entry string) bool { return DomainMatches(entry, name) })
}

// DomainMatches reports whether an entry, which may start with a wildcard, matches a name. Both must be in lower case,
// without a final dot.
func DomainMatches(entry, name string) bool {
	if suffix, ok := strings.CutPrefix(entry, "*."); ok {
		return strings.HasSuffix(name, "."+suffix)
	}
	return entry == name
}

// PortsAt returns the ports of a server that the rule matches. The server is nil if it is no Pod.
func (r *Rule) PortsAt(server *Pod) PortSet {
	if len(r.Ports) == 0 {
		return AllPorts
	}
	ports := r.numbered
	if server == nil {
		return ports
	}
	for _, want := range r.named {
		for _, has := range server.Ports {
			if has.Name == want.Name && cmp.Or(want.Protocol, has.Protocol) == has.Protocol {
				ports = ports.Union(PortsOf(Port(has.First, has.Protocol)))
			}
		}
	}
	return ports
}

// HasPort reports whether the rule matches a port of a server, which is nil if it is no Pod.
func (r *Rule) HasPort(number uint16, protocol corev1.Protocol, server *Pod) bool {
	return r.PortsAt(server).Has(number, protocol)
}

// Pod is a Pod as policies see it. They do not see Pods that use the network of their node.
type Pod struct {
	Namespace               string
	NamespaceLabels, Labels labels.Set
	// Ports have both a number and a name.
	Ports []PortRange
	// Policies select the Pod and restrict the direction. They are in the order of Compare.
	Policies [2][]*Policy
}

// Add notes that a policy selects the Pod. Policies must be added in the order of Compare.
func (p *Pod) Add(policy *Policy) {
	for d, restricts := range policy.Restricts {
		if restricts {
			p.Policies[d] = append(p.Policies[d], policy)
		}
	}
}

// Endpoint is the peer of a connection.
type Endpoint struct {
	// Pod is nil if it is no Pod.
	Pod     *Pod
	Address Address
	// Node has the labels of the node whose address it is. MayBeNode is set if it may be that of any node.
	Node      labels.Set
	MayBeNode bool
	// Names are those for which the client has received the address from DNS.
	Names []string
	// IsProxy is set for Cilium's proxy for routes, which only an entity can match.
	IsProxy bool
	// KeepsAddress is set for a client outside the cluster that is certain to be seen with its own address.
	KeepsAddress bool
}

// Matches says whether an endpoint is among the peers of the rule.
func (r *Rule) Matches(peer Endpoint) Match {
	if r.skipsPods && peer.Pod != nil {
		peer.Address = Address{}
	}
	switch match := r.matchesPeers(peer); {
	case match == No && peer.KeepsAddress && r.dependsOnMasquerade:
		return No
	case match == No && r.MayMatch >= peer.kind(), match == Yes && r.Conditional:
		return Maybe
	default:
		return match
	}
}

func (r *Rule) matchesPeers(peer Endpoint) Match {
	isPod := func(s *Selector) bool { return peer.Pod != nil && s.Matches(peer.Pod) }
	isNode := func(s labels.Selector) bool { return peer.Node != nil && s.Matches(peer.Node) }
	switch {
	case peer.IsProxy && !r.Everybody && !r.matchesProxy:
		return No
	case peer.IsProxy, r.Everybody, slices.ContainsFunc(r.Pods, isPod), slices.ContainsFunc(r.Nodes, isNode),
		slices.ContainsFunc(peer.Names, r.HasDomain), r.APIServer && peer.MayBeNode:
		return Yes
	case r.skipsPods && peer.kind() == Machines: // it depends on Cilium's setting policyCIDRMatchMode
		return min(Maybe, r.Networks.Match(peer.Address))
	case peer.MayBeNode && len(r.Nodes) > 0:
		return max(Maybe, r.Networks.Match(peer.Address))
	}
	return r.Networks.Match(peer.Address)
}
