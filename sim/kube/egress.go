package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"towtank/agent/apis/crd/v1beta1"
)

// This file follows the schemas and validation rules in deploy/crds.yaml. The tests in deploy/crdtest compare the two.

// admitEgress validates the Egress e. The parameter old is the stored version, or nil for a new Egress. admitEgress
// does not allocate addresses.
func admitEgress(old, e *v1beta1.Egress) []Problem {
	p := &problems{}
	validateLabelSelector(p, "spec.appliedTo.podSelector", e.Spec.AppliedTo.PodSelector)
	validateLabelSelector(p, "spec.appliedTo.namespaceSelector", e.Spec.AppliedTo.NamespaceSelector)
	addresses := e.Spec.Addresses()
	if old == nil && !slices.ContainsFunc(addresses, func(a v1beta1.EgressAddress) bool { return a.IP+a.Pool != "" }) {
		p.addf("spec", "found neither egressIP nor externalIPPool, allowed: at least one")
	}
	validateEgressLists(p, &e.Spec)
	validateEgressDestinations(p, e.Spec.To)
	if b := e.Spec.Bandwidth; b != nil {
		validateQuantity(p, "spec.bandwidth.rate", b.Rate)
		validateQuantity(p, "spec.bandwidth.burst", b.Burst)
	}
	for i, a := range addresses {
		validateEgressAddress(p, a)
		sameIP := func(b v1beta1.EgressAddress) bool { return b.IP == a.IP }
		if a.IP != "" && slices.ContainsFunc(addresses[:i], sameIP) {
			p.addf("spec."+a.IPField, "found %s twice, allowed: once", a.IP)
		}
	}
	return p.list
}

// maxEgressIPs is how many addresses one Egress may have.
const maxEgressIPs = 16

// validateEgressLists validates the lists egressIPs and externalIPPools of an Egress, and adds any problem to p. The
// lists must be consistent with each other, and have at most maxEgressIPs entries. They must not be combined with the
// fields egressIP or externalIPPool.
func validateEgressLists(p *problems, s *v1beta1.EgressSpec) {
	ips := len(s.EgressIPs)
	pools := len(s.ExternalIPPools)
	switch {
	case ips+pools == 0:
	case s.EgressIP != "" || s.ExternalIPPool != "":
		p.addf("spec", "found egressIP or externalIPPool beside egressIPs or externalIPPools, allowed: either the "+
			"single "+
			"fields or the lists")
	case pools > 0 && ips > pools:
		p.addf("spec.egressIPs", "found %d addresses and %d externalIPPools, allowed: at most one address for each "+
			"pool",
			ips, pools)
	case max(ips, pools) > maxEgressIPs:
		p.addf("spec", "found %d addresses, allowed: at most %d", max(ips, pools), maxEgressIPs)
	case slices.Contains(s.ExternalIPPools, ""):
		p.addf("spec.externalIPPools", "found an empty name, allowed: names of ExternalIPPools")
	case pools == 0 && slices.Contains(s.EgressIPs, ""):
		p.addf("spec.egressIPs", "found an empty address without externalIPPools, allowed: IP addresses")
	}
}

// validateEgressDestinations validates the CIDRs and exceptions in spec.to of an Egress.
func validateEgressDestinations(p *problems, to []v1beta1.EgressDestination) {
	const maxDestinations, maxExceptions = 64, 16
	if len(to) > maxDestinations {
		p.addf("spec.to", "found %d destinations, allowed: at most %d", len(to), maxDestinations)
	}
	for i, d := range to {
		field := fmt.Sprintf("spec.to[%d]", i)
		network, err := netip.ParsePrefix(d.CIDR)
		if err != nil || network.Addr().Is4In6() {
			p.invalid(field+".cidr", d.CIDR, "a network such as 203.0.113.0/24")
			continue
		}
		if len(d.Except) > maxExceptions {
			p.addf(field+".except", "found %d networks, allowed: at most %d", len(d.Except), maxExceptions)
		}
		for j, text := range d.Except {
			part, err := netip.ParsePrefix(text)
			if err != nil || part.Bits() < network.Bits() || !network.Contains(part.Addr()) {
				p.invalid(fmt.Sprintf("%s.except[%d]", field, j), text, "a network inside %s", d.CIDR)
			}
		}
	}
}

// validateEgressAddress validates one IP address of an Egress.
func validateEgressAddress(p *problems, a v1beta1.EgressAddress) {
	if a.IP == "" {
		return
	}
	ip, ok := parseIP(p, "spec."+a.IPField, a.IP)
	if !ok {
		return
	}
	if !ip.IsGlobalUnicast() && !ip.IsLinkLocalUnicast() {
		p.invalid("spec."+a.IPField, a.IP, "an address that a node can have")
	}
}

// validateQuantity adds a problem to p unless the string s is a positive Kubernetes quantity, such as 10M.
func validateQuantity(p *problems, field, s string) {
	if q, err := resource.ParseQuantity(s); err != nil || q.Sign() <= 0 {
		p.invalid(field, s, "a quantity above 0 as 500k or 10M")
	}
}

// ipRange is a parsed address range of an ExternalIPPool or IPPool.
type ipRange struct {
	first, last           netip.Addr // bounds of the allocatable addresses
	wholeFirst, wholeLast netip.Addr // bounds for overlap checks, with network and broadcast address
}

// isEmpty reports whether the range ends before it starts, or its ends are of different IP families.
func (r ipRange) isEmpty() bool { return r.first.BitLen() != r.last.BitLen() || r.last.Less(r.first) }

func (r ipRange) contains(a netip.Addr) bool {
	return !r.isEmpty() && r.first.Compare(a) <= 0 && a.Compare(r.last) <= 0
}

func (r ipRange) overlaps(o ipRange) bool {
	return !r.isEmpty() && !o.isEmpty() && r.wholeFirst.Compare(o.wholeLast) <= 0 &&
		o.wholeFirst.Compare(r.wholeLast) <= 0
}

// parseRange parses a pool range, given as a CIDR or as start and end. The first address of a CIDR is not allocatable,
// nor is the last for IPv4. A /31, /32, /127 or /128 is allocatable in full. The range may be empty.
func parseRange(r v1beta1.IPRange) (ipRange, error) {
	switch {
	case r.CIDR != "" && (r.Start != "" || r.End != ""):
		return ipRange{}, fmt.Errorf("found cidr and start or end, allowed: cidr, or start and end")
	case r.CIDR != "":
		p, err := netip.ParsePrefix(r.CIDR)
		if err != nil || p.Addr().Is4In6() {
			return ipRange{}, fmt.Errorf("found cidr %q, allowed: a network as 10.0.0.0/24", r.CIDR)
		}
		p = p.Masked()
		last := lastAddress(p)
		out := ipRange{p.Addr(), last, p.Addr(), last}
		// A network of one or two addresses has no network and broadcast address of its own (RFC 3021, RFC 6164).
		if p.Bits() < p.Addr().BitLen()-1 {
			out.first = p.Addr().Next()
			if p.Addr().Is4() {
				out.last = last.Prev()
			}
		}
		return out, nil
	case r.Start == "" || r.End == "":
		return ipRange{}, fmt.Errorf("found %+v, allowed: cidr, or start and end", r)
	}
	start, err1 := netip.ParseAddr(r.Start)
	end, err2 := netip.ParseAddr(r.End)
	if err1 != nil || err2 != nil || start.Zone() != "" || end.Zone() != "" {
		return ipRange{}, fmt.Errorf("found start %q and end %q, allowed: two IP addresses", r.Start, r.End)
	}
	return ipRange{start, end, start, end}, nil
}

// lastAddress returns the last address of a network.
func lastAddress(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	a, _ := netip.AddrFromSlice(b) // it cannot fail: b has the length of an address
	return a
}

// PoolContains reports whether ip is in an allocatable range of pool. It does not check whether ip is free.
func PoolContains(pool *v1beta1.ExternalIPPool, ip netip.Addr) bool {
	for _, r := range pool.Spec.IPRanges {
		if parsed, err := parseRange(r); err == nil && parsed.contains(ip) {
			return true
		}
	}
	return false
}

// admitExternalIPPool validates an ExternalIPPool. Once its status lists the allocated addresses, the ranges may change
// in any way that keeps those addresses.
func admitExternalIPPool(old, pool *v1beta1.ExternalIPPool) []Problem {
	p := &problems{}
	validateLabelSelector(p, "spec.nodeSelector", &pool.Spec.NodeSelector)
	validatePoolRanges(p, pool.Spec.IPRanges, pool.Spec.SubnetInfo)
	if old == nil || len(removedRanges(old.Spec.IPRanges, pool.Spec.IPRanges)) == 0 {
		return p.list
	}
	if old.Status.Addresses == nil {
		validateRangesKept(p, old.Spec.IPRanges, pool.Spec.IPRanges)
		return p.list
	}
	for _, allocated := range old.Status.Addresses.Allocated {
		a, err := parseRange(allocated)
		has := func(r v1beta1.IPRange) bool {
			n, err := parseRange(r)
			covers := err == nil && n.overlaps(a) && !a.first.Less(n.wholeFirst) && !n.wholeLast.Less(a.last)
			canOrder := sameLeadingGroups(r.Start, allocated.Start) && sameLeadingGroups(r.End, allocated.End)
			return covers && (r.CIDR != "" || canOrder)
		}
		if err == nil && !slices.ContainsFunc(pool.Spec.IPRanges, has) {
			p.addf("spec.ipRanges", "no range has the allocated addresses %s", rangeText(allocated))
		}
	}
	return p.list
}

// sameLeadingGroups reports whether two textual IP addresses are identical up to their last colon. That is true for any
// two IPv4 addresses, and for IPv6 addresses that differ only in their last group. The validation rules in the CRD of
// ExternalIPPool can tell which of two addresses is lower only for such pairs.
func sameLeadingGroups(a, b string) bool {
	return a[:strings.LastIndex(a, ":")+1] == b[:strings.LastIndex(b, ":")+1]
}

// admitIPPool validates an IPPool.
func admitIPPool(old, pool *v1beta1.IPPool) []Problem {
	p := &problems{}
	validatePoolRanges(p, pool.Spec.IPRanges, pool.Spec.SubnetInfo)
	if old != nil {
		validateRangesKept(p, old.Spec.IPRanges, pool.Spec.IPRanges)
	}
	return p.list
}

// maxPoolRanges is how many ranges one pool may have.
const maxPoolRanges = 100

// validatePoolRanges checks that the ranges and the subnet of an ExternalIPPool or IPPool are well-formed, and adds any
// problems to p. The parameter subnetInfo may be nil.
func validatePoolRanges(p *problems, ranges []v1beta1.IPRange, subnetInfo *v1beta1.SubnetInfo) {
	if len(ranges) == 0 {
		p.addf("spec.ipRanges", "is required: found no range")
	}
	if len(ranges) > maxPoolRanges {
		p.addf("spec.ipRanges", "found %d ranges, allowed: at most %d", len(ranges), maxPoolRanges)
	}
	if subnetInfo != nil {
		validateSubnet(p, subnetInfo)
	}
	for i, r := range ranges {
		if _, err := parseRange(r); err != nil {
			p.addf(rangeField(i), "%v", err)
		}
	}
}

func validateRangesKept(p *problems, oldRanges, newRanges []v1beta1.IPRange) {
	for _, r := range removedRanges(oldRanges, newRanges) {
		p.addf("spec.ipRanges", "range %s cannot be changed or removed", rangeText(r))
	}
}

// removedRanges returns the old ranges that are not among the new ones, and may contain addresses.
func removedRanges(oldRanges, newRanges []v1beta1.IPRange) []v1beta1.IPRange {
	return slices.DeleteFunc(slices.Clone(oldRanges), func(r v1beta1.IPRange) bool {
		return slices.Contains(newRanges, r) || isProvablyEmpty(r)
	})
}

// isProvablyEmpty reports whether the validation rules of the CRDs can tell that a range has no addresses. They can
// order two IPv6 addresses only if both are in canonical form, and differ in the last group alone.
func isProvablyEmpty(r v1beta1.IPRange) bool {
	parsed, err := parseRange(r)
	if err != nil || !parsed.isEmpty() {
		return false
	}
	if parsed.first.Is4() || parsed.last.Is4() {
		return true
	}
	return parsed.first.String() == r.Start && parsed.last.String() == r.End && sameLeadingGroups(r.Start, r.End)
}

func rangeText(r v1beta1.IPRange) string {
	if r.CIDR != "" {
		return r.CIDR
	}
	return r.Start + "-" + r.End
}

// validateSubnet validates spec.subnetInfo and returns the subnet, or the zero Prefix if the gateway or prefix length
// is invalid.
func validateSubnet(p *problems, s *v1beta1.SubnetInfo) netip.Prefix {
	if s.VLAN < 0 || s.VLAN > 4094 {
		p.invalid("spec.subnetInfo.vlan", s.VLAN, "0 to 4094")
	}
	gateway, ok := parseIP(p, "spec.subnetInfo.gateway", s.Gateway)
	if !ok {
		return netip.Prefix{}
	}
	if s.PrefixLength < 1 || int(s.PrefixLength) >= gateway.BitLen() {
		p.invalid("spec.subnetInfo.prefixLength", s.PrefixLength, "1 to %d", gateway.BitLen()-1)
		return netip.Prefix{}
	}
	return netip.PrefixFrom(gateway, int(s.PrefixLength)).Masked()
}
