package plan

import (
	"net/netip"
	"slices"
)

// ipBlocks is the set of CIDRs that policies refer to. Any two CIDRs are either nested or disjoint, so the longest
// match for an address determines all the blocks that contain it.
type ipBlocks struct {
	prefixes map[netip.Prefix]bool
	lengths  []int // the distinct prefix lengths, longest first
	// enclosing is the set of all prefixes that strictly contain a block.
	enclosing map[netip.Prefix]bool
}

func newIPBlocks() *ipBlocks {
	return &ipBlocks{prefixes: map[netip.Prefix]bool{}, enclosing: map[netip.Prefix]bool{}}
}

func (b *ipBlocks) add(texts ...string) {
	for _, text := range texts {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			continue // the API server refuses it
		}
		b.prefixes[p.Masked()] = true
		if !slices.Contains(b.lengths, p.Bits()) {
			b.lengths = append(b.lengths, p.Bits())
			slices.SortFunc(b.lengths, func(x, y int) int { return y - x })
		}
		for bits := p.Bits() - 1; bits >= 0; bits-- {
			outer := netip.PrefixFrom(p.Addr(), bits).Masked()
			if b.enclosing[outer] {
				break
			}
			b.enclosing[outer] = true
		}
	}
}

// longestMatch returns the smallest CIDR in the set that contains address a, or an invalid prefix if there is none.
func (b *ipBlocks) longestMatch(a netip.Addr) netip.Prefix {
	for _, bits := range b.lengths {
		if p, err := a.Prefix(bits); err == nil && b.prefixes[p] {
			return p
		}
	}
	return netip.Prefix{}
}

// splits reports whether some CIDR in the set covers a part of network, but not all of it.
func (b *ipBlocks) splits(network netip.Prefix) bool { return b.enclosing[network] }

// areEquivalent reports whether the CIDRs in the set treat all addresses of the networks x and y alike. Each CIDR must
// either contain both networks completely, or overlap neither.
func (b *ipBlocks) areEquivalent(x, y netip.Prefix) bool {
	return !b.splits(x) && !b.splits(y) && b.longestMatch(x.Addr()) == b.longestMatch(y.Addr())
}
