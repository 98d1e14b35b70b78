package kube

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
)

// CheckReadable returns the errors that Apply finds before it validates any value, such as an unknown kind or field.
func (c *Cluster) CheckReadable(data []byte, filename string) error {
	_, err := decode(data, filename, c.definitions())
	return err
}

// ApplyWithWebhooks is like Cluster.Apply, but also rejects what Antrea's validating webhooks reject:
//   - an Egress IP that is not in its pool, or whose pool does not exist
//   - pool ranges that are reversed, overlap, or lie outside their subnet
//
// Towtank has no webhooks, so a real cluster accepts these objects. The method exists for scenario steps that expect
// such a rejection.
func (c *Cluster) ApplyWithWebhooks(data []byte, filename string) ([]Result, error) {
	c.imitatesWebhooks = true
	defer func() { c.imitatesWebhooks = false }()
	return c.Apply(data, filename)
}

// webhookProblems returns the reasons why Antrea's webhooks would reject the object o. The parameter old is the stored
// version, or nil. Malformed values are skipped, because the schema rejects them.
func (c *Cluster) webhookProblems(old, o object) []Problem {
	p := &problems{}
	switch o := o.(type) {
	case *v1beta1.Egress:
		was, _ := old.(*v1beta1.Egress)
		for _, a := range o.Spec.Addresses() {
			// An unchanged address is accepted, because its pool may have been deleted since.
			if was == nil || !slices.Contains(was.Spec.Addresses(), a) {
				c.validateAddressInPool(p, a)
			}
		}
	case *v1beta1.ExternalIPPool:
		validateRangeBounds(p, o.Spec.IPRanges, o.Spec.SubnetInfo)
		for i, r := range o.Spec.IPRanges {
			c.validateNoPoolOverlap(p, o.Name, rangeField(i), r)
		}
	case *v1beta1.IPPool:
		validateRangeBounds(p, o.Spec.IPRanges, o.Spec.SubnetInfo)
	}
	return p.list
}

func (c *Cluster) validateAddressInPool(p *problems, a v1beta1.EgressAddress) {
	ip, err := netip.ParseAddr(a.IP)
	if err != nil || a.Pool == "" {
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

// validateRangeBounds adds a problem to p for each range that is reversed, overlaps an earlier one, or lies outside
// the subnet. The parameter subnetInfo may be nil.
func validateRangeBounds(p *problems, ranges []v1beta1.IPRange, subnetInfo *v1beta1.SubnetInfo) {
	var subnet netip.Prefix
	if subnetInfo != nil {
		subnet = validateSubnet(&problems{}, subnetInfo)
	}
	for i, r := range ranges {
		field := rangeField(i)
		parsed, err := parseRange(r)
		switch {
		case err != nil:
			continue
		case parsed.first.BitLen() != parsed.last.BitLen():
			p.addf(field, "found start %s and end %s, allowed: two addresses of one family", parsed.first, parsed.last)
			continue
		case parsed.isEmpty():
			p.addf(field, "found start %s and end %s, allowed: start not above end", parsed.first, parsed.last)
			continue
		}
		for j, earlier := range ranges[:i] {
			if rangesOverlap(r, earlier) {
				p.addf(field, "%s overlaps %s", rangeText(r), rangeField(j))
			}
		}
		if subnet.IsValid() && !(subnet.Contains(parsed.first) && subnet.Contains(parsed.last)) {
			p.addf(field, "%s is not in the subnet %s of spec.subnetInfo", rangeText(r), subnet)
		}
	}
}

// validateNoPoolOverlap adds a problem to p for each range of another ExternalIPPool that overlaps r, which is a range
// of the named pool.
func (c *Cluster) validateNoPoolOverlap(p *problems, name, field string, r v1beta1.IPRange) {
	for _, key := range c.tables[KindExternalIPPool].keys() {
		pool, ok := get[*v1beta1.ExternalIPPool](c, KindExternalIPPool, key)
		if !ok || key == name {
			continue
		}
		for _, other := range pool.Spec.IPRanges {
			if rangesOverlap(r, other) {
				p.addf(field, "%s overlaps %s of ExternalIPPool %s", rangeText(r), rangeText(other), key)
			}
		}
	}
}

func rangesOverlap(a, b v1beta1.IPRange) bool {
	first, errFirst := parseRange(a)
	second, errSecond := parseRange(b)
	return errFirst == nil && errSecond == nil && first.overlaps(second)
}

func rangeField(i int) string { return fmt.Sprintf("spec.ipRanges[%d]", i) }
