// Package policy computes what network policies allow, as sets of ports. It sends no packets, so a result covers every
// port, and it works for a Pod that does not exist or an address that is not known. Start with Evaluate.
//
//	NetworkPolicy, ClusterNetworkPolicy ─▶ translate.go ─▶ []*Policy ─▶ Evaluate(subject, peer) ─▶ Access
//
// It shares no code with the agent or with sim/netpol. Tests compare it with both.
//
// Terms:
//   - The subject is the Pod whose policies are evaluated, and the peer is the other end of the connection.
//   - A tier is one stage of the evaluation. A connection that one tier does not decide goes on to the next.
//   - A port is certain if the policies allow it whatever the real addresses are, and possible if they allow it for
//     some addresses.
package policy

import (
	"cmp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// Direction is ingress or egress, from the point of view of the Pod that a policy selects.
type Direction int

// These are the two directions of a connection, as seen from the Pod that a policy selects.
const (
	Ingress Direction = iota
	Egress
)

func (d Direction) String() string { return [...]string{"ingress", "egress"}[d] }

// Tier is a stage in the evaluation of policies. A connection that the policies of one tier do not decide goes on to
// the next tier.
type Tier int

// These are the tiers of policies, in the order in which they are evaluated.
const (
	// Foreign policies are those of other network plugins that are not translated. They may allow or deny anything.
	Foreign Tier = iota
	Admin
	// Namespaced is the tier of NetworkPolicies, and of translated Cilium and Calico policies. If a policy of this tier
	// isolates a Pod, connections that the tier does not allow are denied.
	Namespaced
	Baseline
)

// Action is what a rule does with the connections that it matches.
type Action int

// These are the actions that a policy rule can take on a connection that it matches. Allow and Deny decide the
// connection. Pass skips the remaining rules of the tier, and leaves the decision to the next tier.
const (
	Allow Action = iota
	Deny
	Pass
)

// Policy is the common form into which NetworkPolicies, ClusterNetworkPolicies, and Cilium and Calico policies are
// translated.
type Policy struct {
	// ID is the kind and the name, such as "NetworkPolicy shop/db".
	ID, Name string
	Tier     Tier
	Priority int32
	// Computed is set for a policy of Cilium or Calico, which no simulated switch enforces. It is in the Namespaced
	// tier, may have any priority and Deny rules, and may select Pods of several namespaces.
	Computed bool
	// Subject selects the Pods to which the policy applies. It is nil for a Foreign policy.
	Subject *Selector
	// Restricts is indexed by Direction, and is true if the policy may deny connections in that direction.
	Restricts [2]bool
	Rules     [2][]*Rule
	// noDefaultDeny is indexed by Direction, and is true if Cilium's enableDefaultDeny is false.
	noDefaultDeny [2]bool
}

// IsNetworkPolicy reports whether p is a Kubernetes NetworkPolicy, which applies to one namespace and has only allow
// rules.
func (p *Policy) IsNetworkPolicy() bool { return p.Tier == Namespaced && !p.Computed }

// Isolates reports whether p isolates the Pods that it selects in direction d, as a NetworkPolicy does: their
// connections are denied unless a rule allows them. Only policies of the tier Namespaced can isolate.
func (p *Policy) Isolates(d Direction) bool {
	return p.Tier == Namespaced && p.Restricts[d] && !p.noDefaultDeny[d]
}

// Compare orders policies as they are evaluated: by tier, then by priority. Ties are broken by name, only to make the
// order deterministic.
func Compare(a, b *Policy) int {
	return cmp.Or(cmp.Compare(a.Tier, b.Tier), cmp.Compare(a.Priority, b.Priority), strings.Compare(a.Name, b.Name))
}

// Rule is an ingress or egress rule. It matches a connection that has one of its peers and one of its ports.
type Rule struct {
	// Policy contains the rule, at position Index of its direction. It is nil for a rule that only lists networks,
	// names or ports to test.
	Policy *Policy
	Index  int
	Action Action

	Everybody bool
	Pods      []*Selector
	Networks  Networks
	Nodes     []labels.Selector
	Domains   []string // in lower case, without a final dot

	// The next fields are for Cilium and Calico policies. MayMatch is the kind of further peers that the rule may or
	// may not match. APIServer is set if the rule names the API server, and Conditional if it has conditions that are
	// not translated.
	MayMatch               Peers
	APIServer, Conditional bool
	// skipsPods is set if the networks of the rule never match Pods. matchesProxy is set if the rule matches Cilium's
	// ingress proxy.
	skipsPods, matchesProxy bool
	// dependsOnMasquerade is set if the rule may match an outside client only because a node may masquerade that
	// client.
	dependsOnMasquerade bool

	// Ports is empty if the rule matches all ports.
	Ports []PortRange

	numbered PortSet
	named    []PortRange
}

// Peers is a broad category of the peers that a policy rule may match. Each category includes all categories with a
// lower value.
type Peers int

// These are the categories of a rule's peers, from the narrowest to the widest.
const (
	Nobody   Peers = iota
	Machines       // nodes and the API server
	NonPods
	Anybody
)

// kind returns the narrowest category of rule peers (a Peers value) that includes the endpoint e:
//   - Machines for a node or the API server;
//   - Anybody for a Pod or Cilium's ingress proxy, because no narrower category includes them;
//   - NonPods for any other endpoint.
func (e Endpoint) kind() Peers {
	switch {
	case e.Pod != nil, e.IsProxy: // only a peer that is not understood may match these
		return Anybody
	case e.Node != nil || e.MayBeNode:
		return Machines
	}
	return NonPods
}

// HasDomain reports whether one of the domain names of r, which may have wildcards, matches name.
func (r *Rule) HasDomain(name string) bool {
	return slices.ContainsFunc(r.Domains, func(entry string) bool { return DomainMatches(entry, name) })
}

// DomainMatches reports whether an entry of a rule's domainNames matches the given name. The entry may start with the
// wildcard "*.", which stands for one or more labels. Both arguments must be in lower case, without a final dot.
func DomainMatches(entry, name string) bool {
	if suffix, ok := strings.CutPrefix(entry, "*."); ok {
		return strings.HasSuffix(name, "."+suffix)
	}
	return entry == name
}

// PortsAt returns the ports that the rule matches at the given server Pod. Named ports are resolved against that Pod's
// container ports. The server is nil if the destination is not a Pod; named ports then match nothing.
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

// HasPort reports whether the rule matches the given port number and protocol. Named ports are resolved against the
// given server Pod, which is nil if the destination is not a Pod.
func (r *Rule) HasPort(number uint16, protocol corev1.Protocol, server *Pod) bool {
	return r.PortsAt(server).Has(number, protocol)
}

// Pod has the properties of a Pod that policies depend on. A hostNetwork Pod is never represented by this type, because
// policies do not select it.
type Pod struct {
	Namespace               string
	NamespaceLabels, Labels labels.Set
	// Ports have both a number and a name.
	Ports []PortRange
	// Policies has, by Direction, the policies that select the Pod and restrict that direction, in the order of
	// Compare.
	Policies [2][]*Policy
}

// Add records that the given policy selects the Pod. Policies must be added in the order in which they are evaluated
// (see Compare).
func (p *Pod) Add(policy *Policy) {
	for d, restricts := range policy.Restricts {
		if restricts {
			p.Policies[d] = append(p.Policies[d], policy)
		}
	}
}

// Endpoint is the peer of a connection: the other end, as seen by the policies of a Pod.
type Endpoint struct {
	// Pod is nil if the peer is not a Pod.
	Pod     *Pod
	Address Address
	// Node has the labels of the node that owns the address, if any. MayBeNode is set if the address may belong to any
	// node.
	Node      labels.Set
	MayBeNode bool
	// Names are the domain names that the client has resolved to this address.
	Names []string
	// IsProxy is set for Cilium's ingress proxy, which no selector or network matches.
	IsProxy bool
	// KeepsAddress is set for a client outside the cluster that is certain to be seen with its own address.
	KeepsAddress bool
}

// Matches tells whether the given endpoint is among the peers of the rule. It returns Maybe if the available facts do
// not decide that, for example because the endpoint's real address is unknown.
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
