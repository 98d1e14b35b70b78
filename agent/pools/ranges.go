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

// pool holds the parsed address ranges of an ExternalIPPool or IPPool.
type pool struct {
	spans    []span
	networks []netip.Prefix // the ranges that are CIDRs
	gateway  netip.Addr     // the subnet's gateway, which is never allocated
}

// parsePool parses the ranges and the gateway of an ExternalIPPool. A CIDR excludes its network address and, for IPv4,
// its broadcast address. A CIDR of one or two addresses excludes nothing (RFC 3021, RFC 6164).
func parsePool(p *v1beta1.ExternalIPPool) (*pool, error) {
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

// covers reports whether ip is in one of the pool's CIDRs, even as the network or broadcast address, and is not the
// gateway. An allocated address can end up at the edge of a CIDR when the range shrinks.
func (p *pool) covers(ip netip.Addr) bool {
	return ip != p.gateway && slices.ContainsFunc(p.networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// spanOf returns the index of the range that contains ip, or -1.
func (p *pool) spanOf(ip netip.Addr) int {
	return slices.IndexFunc(p.spans, func(s span) bool { return s.contains(ip) })
}

// total returns the number of allocatable addresses, at most 1<<62.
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

// hasFamily reports whether the pool has a range in any of the given IP families, where false is IPv4 and true is IPv6.
func (p *pool) hasFamily(families []bool) bool {
	return slices.ContainsFunc(p.spans, func(s span) bool { return slices.Contains(families, s.first.Is6()) })
}

// firstFree returns the pool's first free address in one of the given IP families, in the order of the ranges. An
// address is free if isTaken returns false for it, and no Node, Pod network or Service has it. The pool's gateway is
// never free.
//
// If no address is free, firstFree returns the zero Addr and a suffix for an error message. The suffix describes the
// first address that was skipped because the cluster uses it, and is empty if there was none.
func (p *pool) firstFree(families []bool, n *network, isTaken func(netip.Addr) bool) (free netip.Addr, own string) {
	for _, s := range p.spans {
		if !slices.Contains(families, s.first.Is6()) {
			continue
		}
		for ip := s.first; s.contains(ip); ip = ip.Next() {
			if !isTaken(ip) && ip != p.gateway {
				owner := n.owner(ip, false)
				if owner == "" {
					return ip, ""
				}
				if own == "" {
					own = fmt.Sprintf(": %s is %s", ip, owner)
				}
				ip = n.lastOwned(ip) // Skip the whole Pod network, which may be too large to iterate.
			}
			if !ip.Less(s.last) {
				break
			}
		}
	}
	return netip.Addr{}, own
}
