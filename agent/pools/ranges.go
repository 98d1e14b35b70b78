package pools

import (
	"cmp"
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

func (s span) overlaps(other span) bool { return s.contains(other.first) || other.contains(s.first) }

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
	subnet   netip.Prefix   // the zero Prefix if the pool has no subnetInfo
	invalid  error          // about the first range or gateway that is unusable, and was left out
}

// parsePool parses the ranges and the subnet of a pool. The parameter subnet may be nil.
func parsePool(ranges []v1beta1.IPRange, subnet *v1beta1.SubnetInfo) *pool {
	out := &pool{}
	for i, r := range ranges {
		if err := out.addRange(r); err != nil && out.invalid == nil {
			out.invalid = fmt.Errorf("spec.ipRanges[%d]: %w", i, err)
		}
	}
	if subnet != nil && subnet.Gateway != "" {
		gw, err := netip.ParseAddr(subnet.Gateway)
		if err != nil {
			out.invalid = cmp.Or(out.invalid, fmt.Errorf("spec.subnetInfo.gateway %q: %w", subnet.Gateway, err))
		}
		out.gateway = gw
		out.subnet = netip.PrefixFrom(gw, int(subnet.PrefixLength)).Masked()
	}
	return out
}

// addRange adds a range to the pool, unless it is invalid. A CIDR excludes its network address and, for IPv4, its
// broadcast address. A CIDR of one or two addresses excludes nothing (RFC 3021, RFC 6164).
func (p *pool) addRange(r v1beta1.IPRange) error {
	if r.CIDR != "" {
		c, err := netip.ParsePrefix(r.CIDR)
		if err != nil {
			return fmt.Errorf("cidr: %w", err)
		}
		s := span{c.Masked().Addr(), lastOf(c)}
		if c.Bits() < c.Addr().BitLen()-1 {
			s.first = s.first.Next()
			if c.Addr().Is4() {
				s.last = s.last.Prev()
			}
		}
		p.spans = append(p.spans, s)
		p.networks = append(p.networks, c)
		return nil
	}
	start, err := netip.ParseAddr(r.Start)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	end, err := netip.ParseAddr(r.End)
	if err != nil {
		return fmt.Errorf("end: %w", err)
	}
	if start.Is4() != end.Is4() || end.Less(start) {
		return fmt.Errorf("%s to %s is not a range", start, end)
	}
	p.spans = append(p.spans, span{start, end})
	return nil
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

// covers reports whether ip is in one of the pool's CIDRs, and is not the gateway. Unlike contains, it also accepts a
// CIDR's network and broadcast addresses. An address that is already allocated can become one of those when a user
// shrinks the CIDR.
func (p *pool) covers(ip netip.Addr) bool {
	return ip != p.gateway && slices.ContainsFunc(p.networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

// spanOf returns the index of the range that contains ip, or -1.
func (p *pool) spanOf(ip netip.Addr) int {
	return slices.IndexFunc(p.spans, func(s span) bool { return s.contains(ip) })
}

// total returns the number of allocatable addresses, at most 1<<62. An address in several ranges counts once.
func (p *pool) total() int64 {
	var n int64
	var counted netip.Addr // the highest address so far
	byFirst := func(a, b span) int { return a.first.Compare(b.first) }
	for _, s := range slices.SortedFunc(slices.Values(p.spans), byFirst) {
		if !counted.Less(s.last) {
			continue
		}
		if s.contains(counted) {
			s.first = counted.Next()
		}
		counted = s.last
		n += min(s.size(), 1<<62-n)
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
