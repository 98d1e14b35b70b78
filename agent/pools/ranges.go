package pools

import (
	"fmt"
	"math/big"
	"net/netip"
	"slices"

	"towtank/agent/apis/crd/v1beta1"
)

// span is a range of addresses, both ends included.
type span struct{ first, last netip.Addr }

func (s span) contains(ip netip.Addr) bool {
	return ip.Is4() == s.first.Is4() && s.first.Compare(ip) <= 0 && ip.Compare(s.last) <= 0
}

// size returns the number of addresses, at most 1<<62.
func (s span) size() int64 {
	a := s.first.As16()
	b := s.last.As16()
	d := new(big.Int).Sub(new(big.Int).SetBytes(b[:]), new(big.Int).SetBytes(a[:]))
	d.Add(d, big.NewInt(1))
	if d.BitLen() > 62 {
		return 1 << 62
	}
	return d.Int64()
}

// pool is what can be allocated of an ExternalIPPool.
type pool struct {
	spans    []span
	networks []netip.Prefix // the ranges that are CIDRs
	gateway  netip.Addr     // of the subnet: never given
}

// readPool reads the ranges. A CIDR gives neither its first address nor, for IPv4, its last: they are
// the network's and the broadcast address. One of one or two addresses has none of these (RFC 3021, RFC 6164) and
// gives all.
func readPool(p *v1beta1.ExternalIPPool) (*pool, error) {
	out := &pool{}
	for i, r := range p.Spec.IPRanges {
		switch {
		case r.CIDR != "":
			c, err := netip.ParsePrefix(r.CIDR)
			if err != nil {
				return nil, fmt.Errorf("spec.ipRanges[%d].cidr %q: %w", i, r.CIDR, err)
			}
			s := span{c.Masked().Addr(), lastOf(c)}
			if c.Bits() < c.Addr().BitLen()-1 {
				s.first = s.first.Next()
				if c.Addr().Is4() {
					s.last = s.last.Prev()
				}
			}
			out.spans = append(out.spans, s)
			out.networks = append(out.networks, c)
		default:
			a, err := netip.ParseAddr(r.Start)
			if err != nil {
				return nil, fmt.Errorf("spec.ipRanges[%d].start %q: %w", i, r.Start, err)
			}
			b, err := netip.ParseAddr(r.End)
			if err != nil {
				return nil, fmt.Errorf("spec.ipRanges[%d].end %q: %w", i, r.End, err)
			}
			if a.Is4() != b.Is4() || b.Less(a) {
				return nil, fmt.Errorf("spec.ipRanges[%d]: %s to %s is not a range", i, a, b)
			}
			out.spans = append(out.spans, span{a, b})
		}
	}
	if s := p.Spec.SubnetInfo; s != nil && s.Gateway != "" {
		gw, err := netip.ParseAddr(s.Gateway)
		if err != nil {
			return nil, fmt.Errorf("spec.subnetInfo.gateway %q: %w", s.Gateway, err)
		}
		out.gateway = gw
	}
	return out, nil
}

func lastOf(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

func (p *pool) contains(ip netip.Addr) bool { return ip != p.gateway && p.spanOf(ip) >= 0 }

// covers reports whether a CIDR has an address, also as its first or last one. A range may shrink to that.
func (p *pool) covers(ip netip.Addr) bool {
	return ip != p.gateway && slices.ContainsFunc(p.networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// spanOf returns the index of the range that has an address, or -1.
func (p *pool) spanOf(ip netip.Addr) int {
	return slices.IndexFunc(p.spans, func(s span) bool { return s.contains(ip) })
}

// total returns the number of addresses that can be given.
func (p *pool) total() int64 {
	var n int64
	for _, s := range p.spans {
		n = min(n+s.size(), 1<<62)
		if p.gateway.IsValid() && s.contains(p.gateway) {
			n--
		}
	}
	return n
}

// has reports whether any address is of one of the families.
func (p *pool) has(families []bool) bool {
	return slices.ContainsFunc(p.spans, func(s span) bool { return slices.Contains(families, s.first.Is6()) })
}

// firstFree returns the first address in range order that is of one of the families, not taken and not the cluster's
// own. If there is none it is invalid, and own says which one, if any, is the cluster's.
func (p *pool) firstFree(families []bool, n *network, taken func(netip.Addr) bool) (free netip.Addr, own string) {
	for _, s := range p.spans {
		if !slices.Contains(families, s.first.Is6()) {
			continue
		}
		for ip := s.first; s.contains(ip); ip = ip.Next() {
			if !taken(ip) && ip != p.gateway {
				owner := n.owner(ip, false)
				if owner == "" {
					return ip, ""
				}
				if own == "" {
					own = fmt.Sprintf(": %s is %s", ip, owner)
				}
				ip = n.lastOwned(ip) // a Pod network may have more addresses than can be counted
			}
			if !ip.Less(s.last) {
				break
			}
		}
	}
	return netip.Addr{}, own
}
