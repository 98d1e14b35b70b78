package kube

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"towtank/agent/apis/crd/v1beta1"
)

// admitEgress validates the Egress e as Antrea's schema and webhook do. The parameter old is the stored version, or nil
// for a new Egress. If a new or changed address is given together with a pool, the address must be in that pool.
// admitEgress does not allocate addresses.
func (c *Cluster) admitEgress(old, e *v1beta1.Egress) []Problem {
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
		c.validateEgressAddress(p, a, old != nil && slices.Contains(old.Spec.Addresses(), a))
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

// validateEgressAddress validates one IP address of an Egress. If the Egress pairs the IP with an ExternalIPPool, the
// IP must be in that pool. The caller sets the flag unchanged if the stored Egress has the same IP and pool. The pool
// check is then skipped, because the pool may have been deleted since.
func (c *Cluster) validateEgressAddress(p *problems, a v1beta1.EgressAddress, unchanged bool) {
	if a.IP == "" {
		return
	}
	ip, ok := parseIP(p, "spec."+a.IPField, a.IP)
	if !ok {
		return
	}
	if ip.IsUnspecified() || ip.IsLoopback() || ip.IsMulticast() {
		p.invalid("spec."+a.IPField, a.IP, "an address that a node can have")
	}
	if a.Pool == "" || unchanged {
		return
	}
	pool, ok := get[*v1beta1.ExternalIPPool](c, KindExternalIPPool, a.Pool)
	switch {
	case !ok:
		p.addf("spec."+a.PoolField, "there is no ExternalIPPool %q", a.Pool)
	case !PoolContains(pool, ip):
		p.addf("spec."+a.IPField, "found %s, allowed: an address of ExternalIPPool %s", ip, pool.Name)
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

func (r ipRange) contains(a netip.Addr) bool {
	return a.BitLen() == r.first.BitLen() && r.first.Compare(a) <= 0 && a.Compare(r.last) <= 0
}

func (r ipRange) overlaps(o ipRange) bool {
	return r.wholeFirst.BitLen() == o.wholeFirst.BitLen() && r.wholeFirst.Compare(o.wholeLast) <= 0 &&
		o.wholeFirst.Compare(r.wholeLast) <= 0
}

// parseRange parses a pool range, given as a CIDR or as start and end. The first address of a CIDR is not allocatable,
// nor is the last for IPv4. A /31, /32, /127 or /128 is allocatable in full.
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
	switch {
	case err1 != nil || err2 != nil || start.Zone() != "" || end.Zone() != "":
		return ipRange{}, fmt.Errorf("found start %q and end %q, allowed: two IP addresses", r.Start, r.End)
	case start.BitLen() != end.BitLen():
		return ipRange{}, fmt.Errorf("found start %s and end %s, allowed: two addresses of one family", start, end)
	case end.Less(start):
		return ipRange{}, fmt.Errorf("found start %s and end %s, allowed: start not above end", start, end)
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

// admitExternalIPPool validates an ExternalIPPool as Antrea's schema and webhook do.
func (c *Cluster) admitExternalIPPool(old, pool *v1beta1.ExternalIPPool) []Problem {
	p := &problems{}
	validateLabelSelector(p, "spec.nodeSelector", &pool.Spec.NodeSelector)
	var before []v1beta1.IPRange
	if old != nil && old.Status.Addresses == nil {
		before = old.Spec.IPRanges
	}
	validatePoolRanges(p, before, pool.Spec.IPRanges, pool.Spec.SubnetInfo,
		func(field string, r v1beta1.IPRange, parsed ipRange) {
			c.validateNoPoolOverlap(p, pool.Name, field, r, parsed)
		})
	removed := func(r v1beta1.IPRange) bool { return !slices.Contains(pool.Spec.IPRanges, r) }
	if old == nil || old.Status.Addresses == nil || !slices.ContainsFunc(old.Spec.IPRanges, removed) {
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

// admitIPPool validates an IPPool as its schema does. It does not check for overlaps with other pools.
func admitIPPool(old, pool *v1beta1.IPPool) []Problem {
	p := &problems{}
	var before []v1beta1.IPRange
	if old != nil {
		before = old.Spec.IPRanges
	}
	validatePoolRanges(p, before, pool.Spec.IPRanges, pool.Spec.SubnetInfo, func(string, v1beta1.IPRange, ipRange) {})
	return p.list
}

// validatePoolRanges validates newRanges, the address ranges of an ExternalIPPool or IPPool, and adds any problems to
// p. There must be at least one range, and the ranges must:
//
//   - be well-formed and disjoint
//   - lie inside the subnet that subnetInfo describes, if subnetInfo is not nil
//   - include every entry of requiredRanges unchanged
//
// For additional checks, it calls checkRange for each of the newRanges that can be parsed.
func validatePoolRanges(p *problems, requiredRanges, newRanges []v1beta1.IPRange, subnetInfo *v1beta1.SubnetInfo,
	checkRange func(field string, r v1beta1.IPRange, parsed ipRange)) {
	if len(newRanges) == 0 {
		p.addf("spec.ipRanges", "is required: found no range")
	}
	var subnet netip.Prefix
	if subnetInfo != nil {
		subnet = validateSubnet(p, subnetInfo)
	}
	var ranges []ipRange
	for i, r := range newRanges {
		field := fmt.Sprintf("spec.ipRanges[%d]", i)
		parsed, err := parseRange(r)
		if err != nil {
			p.addf(field, "%v", err)
			continue
		}
		for j, o := range ranges {
			if parsed.overlaps(o) {
				p.addf(field, "%s overlaps spec.ipRanges[%d]", rangeText(r), j)
			}
		}
		ranges = append(ranges, parsed)
		if subnet.IsValid() && !(subnet.Contains(parsed.first) && subnet.Contains(parsed.last)) {
			p.addf(field, "%s is not in the subnet %s of spec.subnetInfo", rangeText(r), subnet)
		}
		checkRange(field, r, parsed)
	}
	for _, r := range requiredRanges {
		if !slices.Contains(newRanges, r) {
			p.addf("spec.ipRanges", "range %s cannot be changed or removed", rangeText(r))
		}
	}
}

func (c *Cluster) validateNoPoolOverlap(p *problems, name, field string, r v1beta1.IPRange, parsed ipRange) {
	for _, key := range c.tables[KindExternalIPPool].keys() {
		o, ok := get[*v1beta1.ExternalIPPool](c, KindExternalIPPool, key)
		if !ok || key == name {
			continue
		}
		for _, or := range o.Spec.IPRanges {
			if other, err := parseRange(or); err == nil && parsed.overlaps(other) {
				p.addf(field, "%s overlaps %s of ExternalIPPool %s", rangeText(r), rangeText(or), key)
			}
		}
	}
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
