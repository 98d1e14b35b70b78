package kube

import (
	"fmt"
	"net/netip"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
)

// admitServiceCIDR validates the ServiceCIDR o, and adds any problems to p. The parameter old is the stored version, or
// nil for a new object. If o is new and valid, admitServiceCIDR also makes its networks available for cluster IP
// allocation.
func (c *Cluster) admitServiceCIDR(old, o *networkingv1.ServiceCIDR, p *problems) {
	if old != nil {
		validateImmutable(p, "spec.cidrs", old.Spec.CIDRs, o.Spec.CIDRs)
		return
	}
	if n := len(o.Spec.CIDRs); n == 0 || n > 2 {
		p.addf("spec.cidrs", "found %d, allowed: one network, or one of each family", n)
	}
	var pools []*addressPool
	for i, text := range o.Spec.CIDRs {
		field := fmt.Sprintf("spec.cidrs[%d]", i)
		network, err := netip.ParsePrefix(text)
		if err != nil || network != network.Masked() {
			p.invalid(field, text, "a network as 10.97.0.0/16")
			continue
		}
		pool, err := newAddressPool(network)
		if err != nil || c.clusterIPs[network.Addr().Is6()] == nil {
			p.invalid(field, text, "a network with room, of a family of the cluster")
			continue
		}
		pools = append(pools, pool)
	}
	if len(p.list) > 0 {
		return
	}
	for _, pool := range pools {
		first := c.clusterIPs[pool.network.Addr().Is6()]
		first.extra = append(first.extra, pool)
	}
}

// releaseServiceCIDR stops allocating cluster IPs from a deleted ServiceCIDR. Existing Services keep their addresses.
func (c *Cluster) releaseServiceCIDR(o *networkingv1.ServiceCIDR) {
	for _, first := range c.clusterIPs { //determinism:ignore each family by itself
		first.extra = slices.DeleteFunc(first.extra,
			func(m *addressPool) bool { return slices.Contains(o.Spec.CIDRs, m.network.String()) })
	}
}
