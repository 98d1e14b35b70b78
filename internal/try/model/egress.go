package model

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/internal/try/bitset"
	"towtank/internal/try/policy"
	"towtank/lib/lists"
	"towtank/sim/kube"
)

// AppliedEgress is an Egress object together with the Pods and destinations that it applies to.
type AppliedEgress struct {
	*v1beta1.Egress
	Pods bitset.Set
	// To is empty if the Egress applies to all destinations.
	To policy.Networks
}

func (c *Cluster) findEgresses() {
	for _, e := range List[*v1beta1.Egress](c, kube.KindEgress) {
		to := e.Spec.AppliedTo
		if to.PodSelector == nil && to.NamespaceSelector == nil {
			continue
		}
		x, s := AppliedEgress{Egress: e}, policy.PodsOf(to.NamespaceSelector, to.PodSelector)
		var blocks []policy.Block
		for _, d := range e.Spec.To {
			for _, cidr := range policy.Prefixes(d.CIDR) {
				blocks = append(blocks, policy.Block{CIDR: cidr, Except: policy.Prefixes(d.Except...)})
			}
		}
		x.To = policy.NetworksOf(blocks...)
		for _, p := range c.EveryPod {
			if s.InNamespace(p.Namespace, c.Namespaces[p.Namespace]) && s.Pods.Matches(labels.Set(p.Labels)) {
				x.Pods.Add(p.Index)
			}
		}
		c.Egresses = append(c.Egresses, x)
		for i := range x.Pods.All() {
			if from := c.EveryPod[i].Of.Client; from != nil {
				from.Related = lists.Union(from.Related, "Egress "+e.Name)
				for _, a := range e.Spec.Addresses() {
					from.Related = lists.Union(from.Related, "ExternalIPPool "+a.Pool)
				}
			}
		}
	}
}

// Covers reports whether the Egress applies to connections to the given destination address.
func (e AppliedEgress) Covers(to netip.Addr) bool { return e.To.IsEmpty() || e.To.Contains(to) }

// EgressesOf returns the Egresses that apply to connections from Pod p to the given destination address.
func (c *Cluster) EgressesOf(p *Pod, to netip.Addr) []AppliedEgress {
	return slices.DeleteFunc(slices.Clone(c.Egresses), func(e AppliedEgress) bool {
		return !e.Pods.Has(p.Index) || !e.Covers(to)
	})
}

// EgressNetworkRules returns the destination networks that decide whether an Egress applies to a connection. They are
// wrapped in policy rules, so that they are tested like the networks of policies. There is one rule for each network in
// c.ExceptCIDRs, and one for each Egress that limits its destinations. The result is nil if the cluster has no Egress.
func (c *Cluster) EgressNetworkRules() (out []*policy.Rule) {
	if len(c.Egresses) == 0 {
		return nil
	}
	for _, network := range c.ExceptCIDRs {
		out = append(out, &policy.Rule{Networks: policy.NetworksOf(policy.Block{CIDR: network})})
	}
	for _, e := range c.Egresses {
		if !e.To.IsEmpty() {
			out = append(out, &policy.Rule{Networks: e.To})
		}
	}
	return out
}

// ZoneAddresses returns those IPs of the Egress that are each assigned to a node separately, as when the Egress has one
// pool for each zone. It recognises such an IP by a condition for that IP in the Egress's status, which must be True.
// Only IPs of the given family (0 for IPv4, 1 for IPv6) are returned.
func (e AppliedEgress) ZoneAddresses(family int) (out []netip.Addr) {
	for _, ip := range Addresses(e.IPs()) {
		for _, c := range e.Status.Conditions {
			isHeld := string(c.Type) == v1beta1.AddressCondition+ip.String() && c.Status == corev1.ConditionTrue
			if isHeld && policy.Family(ip) == family {
				out = append(out, ip)
			}
		}
	}
	return out
}
