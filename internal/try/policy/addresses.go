package policy

import (
	"cmp"
	"net/netip"
	"slices"
)

// bound is a boundary of an address range. It lies just before the address in the field addr, or just after that
// address if the field after is set. The second form is needed to end a range at the last address of an IP family.
type bound struct {
	addr  netip.Addr
	after bool
}

func (b bound) compare(c bound) int {
	if order := b.addr.Compare(c.addr); order != 0 || b.after == c.after {
		return order
	}
	if b.after {
		return 1
	}
	return -1
}

// AddrSet is a set of IPv4 and IPv6 addresses. The zero value is empty.
type AddrSet struct{ spans spans[bound] }

// AddrsOf returns the set of all addresses in the given networks.
func AddrsOf(networks ...netip.Prefix) AddrSet {
	list := make([]spans[bound], len(networks))
	for i, p := range networks {
		b := p.Masked().Addr().AsSlice()
		for bit := p.Bits(); bit < 8*len(b); bit++ {
			b[bit/8] |= 1 << (7 - bit%8)
		}
		last, _ := netip.AddrFromSlice(b) // b is an address
		list[i] = spans[bound]{{addr: p.Masked().Addr()}, {cmp.Or(last.Next(), last), !last.Next().IsValid()}}
	}
	return AddrSet{unionOf(list)}
}

// Contains reports whether the set contains the given address.
func (s AddrSet) Contains(a netip.Addr) bool { return s.spans.contains(bound{addr: a}) }

// IsEmpty reports whether the set has no address.
func (s AddrSet) IsEmpty() bool { return len(s.spans) == 0 }

// Union returns the addresses that are in s or in t.
func (s AddrSet) Union(t AddrSet) AddrSet { return AddrSet{s.spans.union(t.spans)} }

// Intersect returns the addresses that are in both sets.
func (s AddrSet) Intersect(t AddrSet) AddrSet { return AddrSet{s.spans.intersect(t.spans)} }

// Subtract returns the addresses of s that are not in t.
func (s AddrSet) Subtract(t AddrSet) AddrSet { return AddrSet{s.spans.subtract(t.spans)} }

// Pick returns the lowest address of the set that is not below the given start address. If there is none, it returns
// the lowest address of the whole set. It returns the zero Addr if the set is empty.
func (s AddrSet) Pick(start netip.Addr) netip.Addr {
	if s.Contains(start) {
		return start
	}
	if s.IsEmpty() {
		return netip.Addr{}
	}
	i, _ := slices.BinarySearchFunc(s.spans, bound{addr: start, after: true}, bound.compare)
	return s.spans[i%len(s.spans)].addr
}

// Prefixes parses texts as CIDRs, clears their host bits, and skips invalid texts.
func Prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil {
			out = append(out, p.Masked())
		}
	}
	return out
}

// Host returns the /32 or /128 prefix that contains only the given address.
func Host(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// Within reports whether the prefix "inner" lies entirely within the prefix "outer".
func Within(inner, outer netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// Family returns 0 for an IPv4 address and 1 for an IPv6 address.
func Family(a netip.Addr) int {
	if a.Is6() {
		return 1
	}
	return 0
}

// Everywhere has 0.0.0.0/0 and ::/0, indexed by Family.
var Everywhere = Prefixes("0.0.0.0/0", "::/0")

// Block is a CIDR with exceptions, like the ipBlock of a NetworkPolicy.
type Block struct {
	CIDR   netip.Prefix
	Except []netip.Prefix
}

// Networks is a set of addresses that is given as a list of CIDRs with exceptions, like the ipBlocks of a NetworkPolicy
// rule. The zero value is empty.
type Networks struct {
	Blocks []Block
	// exact has the addresses of Blocks. coarse ignores the prefixes that are too small to be the Pod network of a
	// cluster.
	exact, coarse AddrSet
}

// minHostPrefixLen has a prefix length for IPv4 and one for IPv6. A CIDR with at least this prefix length is assumed to
// name individual machines, because it is too small to be the Pod network of a cluster.
var minHostPrefixLen = [2]int{21, 64}

// NetworksOf returns the set of the addresses that lie in at least one of the given blocks.
func NetworksOf(blocks ...Block) Networks {
	var exact, coarse []spans[bound]
	isNarrow := func(p netip.Prefix) bool { return p.Bits() >= minHostPrefixLen[Family(p.Addr())] }
	for _, b := range blocks {
		all := AddrsOf(b.CIDR)
		exact = append(exact, all.Subtract(AddrsOf(b.Except...)).spans)
		if !isNarrow(b.CIDR) {
			coarse = append(coarse, all.Subtract(AddrsOf(slices.DeleteFunc(slices.Clone(b.Except), isNarrow)...)).spans)
		}
	}
	return Networks{blocks, AddrSet{unionOf(exact)}, AddrSet{unionOf(coarse)}}
}

// IsEmpty reports whether n lists no CIDR at all.
func (n Networks) IsEmpty() bool { return len(n.Blocks) == 0 }

// Contains reports whether the given address is in the CIDR of one of the blocks, and not in the exceptions of that
// block.
func (n Networks) Contains(a netip.Addr) bool { return n.exact.Contains(a) }

// Prefixes returns all prefixes that the blocks mention, whether as a CIDR or as an exception. It omits the CIDRs
// 0.0.0.0/0 and ::/0.
func (n Networks) Prefixes() (out []netip.Prefix) {
	for _, b := range n.Blocks {
		out = append(out, b.Except...)
		if b.CIDR.Bits() > 0 {
			out = append(out, b.CIDR)
		}
	}
	return out
}

// Address describes the possible IP addresses of one end of a connection, whose real address may be unknown.
type Address struct {
	// In is the set that is assumed to contain the address.
	In AddrSet
	// Coarse is set if In is only a guess at a whole network. Blocks that name only a few machines are then ignored.
	Coarse bool
	// Beyond has further, less likely addresses. A rule that covers some of them may match, but a rule need not cover
	// them to match for certain.
	Beyond AddrSet
}

// Exactly returns an Address whose only possible value is the given IP. If the IP is invalid, no network matches the
// result.
func Exactly(a netip.Addr) Address {
	if !a.IsValid() {
		return Address{}
	}
	return Address{In: AddrsOf(Host(a))}
}

// Match is a three-valued truth value: No, Maybe or Yes.
type Match int

// These are the values of Match. They are in ascending order, so that the built-in function max acts as a logical "or".
const (
	No Match = iota
	Maybe
	Yes
)

// Match tells whether n contains the address a, which is known only as a set of possible IPs. The result is:
//
//   - Yes if n contains all the likely IPs (a.In);
//   - otherwise Maybe if n contains some of them, or some of the less likely IPs (a.Beyond);
//   - otherwise No.
//
// If a.In is only a guess at a whole network (a.Coarse), it is compared without the prefixes of n that are so small
// that they name individual machines.
func (n Networks) Match(a Address) Match {
	have := n.exact
	if a.Coarse {
		have = n.coarse
	}
	all, some := have.spans.relation(a.In.spans)
	_, beyond := n.exact.spans.relation(a.Beyond.spans)
	switch {
	case all:
		return Yes
	case some, beyond:
		return Maybe
	}
	return No
}
