package plan

import (
	"net/netip"
	"slices"
)

// ipBlocks are the networks that policies name. Two prefixes are nested or apart, so the smallest block around an address
// determines all the others.
type ipBlocks struct {
	prefixes map[netip.Prefix]bool
	lengths  []int // of the named ones, the longest first
	// enclosing has the prefixes that have a smaller block inside.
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

// longestMatch returns the smallest block that has an address, or an invalid prefix.
func (b *ipBlocks) longestMatch(a netip.Addr) netip.Prefix {
	for _, bits := range b.lengths {
		if p, err := a.Prefix(bits); err == nil && b.prefixes[p] {
			return p
		}
	}
	return netip.Prefix{}
}

// splits reports whether a block has some addresses of a network, and not all.
func (b *ipBlocks) splits(network netip.Prefix) bool { return b.enclosing[network] }

// areEquivalent reports whether each block has all addresses of two networks, or none.
func (b *ipBlocks) areEquivalent(x, y netip.Prefix) bool {
	return !b.splits(x) && !b.splits(y) && b.longestMatch(x.Addr()) == b.longestMatch(y.Addr())
}
