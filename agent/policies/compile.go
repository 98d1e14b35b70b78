package policies

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/boundary"
	"towtank/agent/policies/rule"
	"towtank/agent/reads"
)

// policySummary has the facts that are kept about every policy that applies to a Pod on this node, even if the policy's
// rules are not enforced. It omits the compiled rules, because they can be a hundred times larger than the API object.
type policySummary struct {
	scope         policyScope
	peerLocations []peerLocation
	cost          *policyCost // nil for a ClusterNetworkPolicy
}

// deriveCompiled keeps e.compiled up to date with the rules of the policies that apply to a Pod on this node. It leaves
// out the NetworkPolicies that isAdmitted rejects, such as those of a namespace that exceeds its size limits.
func (e *enforcer) deriveCompiled() {
	summaries := reads.NewTable[string, *policySummary](e.Graph)
	reads.Each(e.applied.Table, strings.Compare, func(name string) {
		if !e.applied.Has(name) {
			summaries.Delete(name)
			delete(e.sized, name)
			return
		}
		p := e.compile(name)
		s := &policySummary{scope: policyScope{p.Isolates, p.Isolates}, peerLocations: peerLocationsOf(name, p)}
		for i := range p.Rules {
			s.scope.checks[p.Rules[i].Direction] = true
		}
		if strings.HasPrefix(name, namespacedPrefix) {
			s.cost = costOf(p)
		}
		summaries.Set(name, s)
	})
	e.scopes = reads.Project(summaries.Table, func(_ string, s *policySummary) (policyScope, bool) {
		return s.scope, true
	})
	e.withPodPeers = reads.Project(summaries.Table, func(_ string, s *policySummary) (bool, bool) {
		return true, len(s.peerLocations) > 0
	})
	e.deriveBudgets(reads.Project(summaries.Table,
		func(_ string, s *policySummary) (*policyCost, bool) { return s.cost, s.cost != nil }))
	e.deriveNeededNamespaces(summaries.Table)
	e.watchPeers()
	e.awaitsPeers = reads.NewValue(e.Graph, new(bool))
	e.Graph.Rule(func() { e.awaitsPeers.Set(!e.hasListedPeers()) })
	reads.Each(e.applied.Table, strings.Compare, func(name string) {
		var p *rule.Policy
		if e.applied.Has(name) && e.isAdmitted(name) {
			p = e.compile(name)
		}
		e.compiled.Put(name, p, p != nil)
	})
}

// compile converts the named policy to rules. It resolves Node selectors by adding the Nodes' addresses to the rule's
// networks.
func (e *enforcer) compile(name string) *rule.Policy {
	if key, is := strings.CutPrefix(name, namespacedPrefix); is {
		return rule.FromNetworkPolicy(e.NetworkPolicies.Get(key))
	}
	p := rule.FromClusterPolicy(e.ClusterPolicies.Get(strings.TrimPrefix(name, clusterPrefix)))
	for i := range p.Rules {
		r := &p.Rules[i]
		for _, s := range r.Nodes {
			nodes := e.selectNodes(s)
			r.Networks = append(r.Networks, e.addressesOfNodes(nodes)...)
			if r.Verdict == rule.Deny {
				r.Networks = append(r.Networks, e.extraNodeDestinations(nodes)...)
			}
		}
	}
	return p
}

// withFormerNodeDestinations returns the rule r, whose conjunction ID is id. If r denies nodes, it must cover their
// Egress and Service IPs. Until these are known, the result also has the single addresses that the previous agent's
// flows matched for the rule, except those of Pods.
func (e *enforcer) withFormerNodeDestinations(r *rule.Rule, id uint32) *rule.Rule {
	if r.Verdict != rule.Deny || len(r.Nodes) == 0 || e.View.Synced(boundary.KindEgress, boundary.KindService) {
		return r
	}
	extended := *r
	extended.Networks = slices.Clone(r.Networks)
	for _, a := range e.FormerRuleDestinations.Get(id) {
		if e.View.NodeOfPods(a) == "" && e.View.NodeOfPooled(a) == "" {
			extended.Networks = append(extended.Networks, hostPrefix(a))
		}
	}
	return &extended
}

// selectNodes returns the names of the Nodes that a selector matches, sorted.
func (e *enforcer) selectNodes(s rule.Selector) []string {
	selector, _ := metav1.LabelSelectorAsSelector(s.Labels) // package rule has validated the selector
	return slices.DeleteFunc(reads.Keys(e.View.NodeTraits.Keyed, strings.Compare), func(name string) bool {
		return !selector.Matches(labels.Set(e.View.NodeTraits.Get(name).Labels))
	})
}

// addressesOfNodes returns the status addresses and the gateway addresses of the named Nodes, as host prefixes.
func (e *enforcer) addressesOfNodes(nodes []string) (list []netip.Prefix) {
	for _, name := range nodes {
		node := e.View.Nodes.Get(name)
		for _, a := range node.Addresses {
			list = append(list, hostPrefix(a))
		}
		for _, cidr := range node.PodCIDRs {
			list = append(list, hostPrefix(cidr.Addr().Next()))
		}
	}
	return list
}

// onLink has the IPv4 broadcast and multicast destinations, and the IPv6 link-local destinations. They name no
// particular host, but a Pod can reach its node through them, because Linux accepts them on the gateway interface.
var onLink = []netip.Prefix{
	netip.MustParsePrefix("255.255.255.255/32"), netip.MustParsePrefix("224.0.0.0/4"),
	netip.MustParsePrefix("fe80::/10"),
}

// extraNodeDestinations returns the destinations, besides the nodes' own addresses, at which a Pod can reach processes
// on the given nodes. The caller must sort nodeNames. The result has the Egress and Service IPs that these nodes hold.
// If nodeNames includes this node, the result also has the networks in onLink, and the broadcast address of the node's
// IPv4 subnets. Only Deny rules match these destinations.
func (e *enforcer) extraNodeDestinations(nodeNames []string) (list []netip.Prefix) {
	selected := func(node string) bool {
		_, found := slices.BinarySearch(nodeNames, node)
		return found
	}
	for _, a := range reads.Keys(e.View.EgressesAt.Keyed, netip.Addr.Compare) {
		for _, at := range e.View.EgressesAt.Get(a) {
			if selected(at.Holder) {
				list = append(list, hostPrefix(a))
			}
		}
	}
	if selected(e.View.Cfg.NodeName) {
		list = append(list, onLink...)
		for _, device := range e.View.Cfg.Interfaces() {
			if device.V4.IsValid() && device.V4.Bits() < 31 {
				list = append(list, hostPrefix(broadcastOf(device.V4)))
			}
		}
	}
	return list
}

func broadcastOf(subnet netip.Prefix) netip.Addr {
	bytes := subnet.Addr().As4()
	binary.BigEndian.PutUint32(bytes[:], binary.BigEndian.Uint32(bytes[:])|^uint32(0)>>subnet.Bits())
	return netip.AddrFrom4(bytes)
}
