package policy

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/internal/reads"
	"towtank/agent/internal/rule"
)

// policySummary is what is kept of a policy that has a subject here, whether or not its rules are enforced. The rules can be
// a hundred times larger than the object.
type policySummary struct {
	scope       policyScope
	hasPodPeers bool
	cost        *policyCost // nil for a ClusterNetworkPolicy
}

// deriveCompiled keeps the rules of the policies that have a subject on this node and are within their budget.
func (e *enforcer) deriveCompiled() {
	summaries := reads.NewTable[string, *policySummary](e.Graph)
	reads.Each(e.applied.Table, strings.Compare, func(name string) {
		if !e.applied.Has(name) {
			summaries.Delete(name)
			return
		}
		p := e.compile(name)
		s := &policySummary{scope: policyScope{p.Isolates, p.Isolates}}
		for i := range p.Rules {
			s.scope.checks[p.Rules[i].Direction] = true
			s.hasPodPeers = s.hasPodPeers || len(selectorsOf(&p.Rules[i])) > 0
		}
		if strings.HasPrefix(name, namespacedPrefix) {
			s.cost = costOf(p)
		}
		summaries.Set(name, s)
	})
	e.scopes = reads.Project(summaries.Table, func(_ string, s *policySummary) (policyScope, bool) { return s.scope, true })
	e.withPodPeers = reads.Project(summaries.Table, func(_ string, s *policySummary) (bool, bool) { return true, s.hasPodPeers })
	e.deriveBudgets(reads.Project(summaries.Table,
		func(_ string, s *policySummary) (*policyCost, bool) { return s.cost, s.cost != nil }))
	reads.Each(e.applied.Table, strings.Compare, func(name string) {
		var p *rule.Policy
		if e.applied.Has(name) && e.isAdmitted(name) {
			p = e.compile(name)
		}
		e.compiled.Put(name, p, p != nil)
	})
}

// compile returns a policy, with the addresses of the Nodes that it selects among its networks.
func (e *enforcer) compile(name string) *rule.Policy {
	if key, is := strings.CutPrefix(name, namespacedPrefix); is {
		return rule.Namespace(e.NetworkPolicies.Get(key))
	}
	p := rule.Cluster(e.ClusterPolicies.Get(strings.TrimPrefix(name, clusterPrefix)))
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

// selectNodes returns the names of the Nodes that a selector matches, sorted.
func (e *enforcer) selectNodes(s rule.Selector) []string {
	selector, _ := metav1.LabelSelectorAsSelector(s.Labels) // the rule has read it
	return slices.DeleteFunc(reads.Keys(e.View.NodeTraits.Keyed, strings.Compare), func(name string) bool {
		return !selector.Matches(labels.Set(e.View.NodeTraits.Get(name).Labels))
	})
}

// addressesOfNodes returns the addresses in the status of some Nodes, and their gateway addresses.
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

// onLink are destinations that name no particular host. Linux accepts them on the gateway interface.
var onLink = []netip.Prefix{
	netip.MustParsePrefix("255.255.255.255/32"), netip.MustParsePrefix("224.0.0.0/4"),
	netip.MustParsePrefix("fe80::/10"),
}

// extraNodeDestinations returns the further destinations at which a Pod reaches the processes of some nodes: the addresses
// that they hold for Egresses and Services, and broadcasts to this node. Only a Deny covers them.
func (e *enforcer) extraNodeDestinations(sorted []string) (list []netip.Prefix) {
	selected := func(node string) bool {
		_, found := slices.BinarySearch(sorted, node)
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
		if subnet := e.View.Cfg.TransportV4; subnet.IsValid() && subnet.Bits() < 31 {
			list = append(list, hostPrefix(broadcastOf(subnet)))
		}
	}
	return list
}

func broadcastOf(subnet netip.Prefix) netip.Addr {
	bytes := subnet.Addr().As4()
	binary.BigEndian.PutUint32(bytes[:], binary.BigEndian.Uint32(bytes[:])|^uint32(0)>>subnet.Bits())
	return netip.AddrFrom4(bytes)
}
