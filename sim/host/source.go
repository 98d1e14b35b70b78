package host

import (
	"net/netip"

	"towtank/datapath/host"
)

// source returns the source address for locally generated packets to dst that use the route r.
func (n *Netns) source(r *route, dst netip.Addr) netip.Addr {
	if r.Src.IsValid() {
		return r.Src
	}
	if r.Type == typeLocal {
		return dst
	}
	return n.addressFor(r.link, r.nextHop(dst), dst)
}

// addressFor chooses the source address for packets to dst that leave through the link l towards the given next hop. It
// follows inet_select_addr for IPv4, and RFC 6724 for IPv6. MASQUERADE uses the same choice. The result is invalid if
// the namespace has no suitable address.
func (n *Netns) addressFor(l *Link, hop, dst netip.Addr) netip.Addr {
	if dst.Is4() {
		return n.source4(l, hop)
	}
	return n.source6(l, dst)
}

// source4 chooses the IPv4 source address for packets that leave through the link l towards the given next hop. It
// returns the first primary address that it finds, in this order:
//   - an address of that link whose subnet contains the next hop;
//   - any address of that link;
//   - an address of any other link.
//
// Addresses on lo are never used. The result is invalid if no link except lo has an IPv4 address.
func (n *Netns) source4(l *Link, hop netip.Addr) netip.Addr {
	var first netip.Addr
	try := func(l *Link) bool {
		for _, a := range l.addrs[ipv4] {
			if a.secondary {
				continue
			}
			if !first.IsValid() {
				first = a.Prefix.Addr()
			}
			if a.Prefix.Contains(hop) {
				first = a.Prefix.Addr()
				return true
			}
		}
		return false
	}
	if l != nil && l != n.lo && (try(l) || first.IsValid()) {
		return first
	}
	for _, o := range n.byIndex {
		if o == n.lo || o == l {
			continue
		}
		for _, a := range o.addrs[ipv4] {
			if !a.secondary {
				return a.Prefix.Addr()
			}
		}
	}
	return netip.Addr{}
}

// source6 chooses the IPv6 source address for packets to dst that leave through the link l. It applies these rules of
// RFC 6724, section 5:
//   - rule 1: prefer dst itself;
//   - rule 3: avoid deprecated addresses;
//   - rule 5: prefer the outgoing link;
//   - rule 8: prefer the longest common prefix with dst, up to the address's own prefix length.
//
// In a tie, the newest address of the most recently created link wins.
func (n *Netns) source6(l *Link, dst netip.Addr) netip.Addr {
	var best *address
	var bestScore [4]int
	for _, o := range n.byIndex {
		for _, a := range o.addrs[ipv6] {
			ip := a.Prefix.Addr()
			outOfScope := ip.IsLinkLocalUnicast() && (o != l || !dst.IsLinkLocalUnicast())
			if ip.IsLoopback() || outOfScope {
				continue
			}
			score := [4]int{btoi(ip == dst), btoi(!a.Deprecated), btoi(o == l),
				min(commonBits(ip, dst), a.Prefix.Bits())}
			if best == nil || !less(score, bestScore) {
				best = a
				bestScore = score
			}
		}
	}
	if best == nil {
		return netip.Addr{}
	}
	return best.Prefix.Addr()
}

func less(a, b [4]int) bool {
	for i := range a {
		if a[i] != b[i] {
			return a[i] < b[i]
		}
	}
	return false
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

func commonBits(a, b netip.Addr) int {
	x := a.As16()
	y := b.As16()
	n := 0
	for i := range x {
		d := x[i] ^ y[i]
		if d == 0 {
			n += 8
			continue
		}
		for d&0x80 == 0 {
			d <<= 1
			n++
		}
		break
	}
	return n
}

// addrType returns the type of an address for the iptables match -m addrtype: LOCAL, UNICAST, BROADCAST or MULTICAST.
// If onlyLink is not nil, only the addresses of that link count as LOCAL.
func (n *Netns) addrType(a netip.Addr, onlyLink *Link) string {
	switch {
	case a.IsMulticast():
		return "MULTICAST"
	case a == netip.AddrFrom4([4]byte{255, 255, 255, 255}), a.Is4() && a.IsUnspecified():
		return "BROADCAST"
	}
	if onlyLink != nil {
		for _, x := range n.addrsByIP[a] {
			if x.link == onlyLink {
				return "LOCAL"
			}
		}
		return "UNICAST"
	}
	if n.isLocal(a) {
		return "LOCAL"
	}
	if t := n.ip[famIndex(a)].tables[host.TableLocal]; t != nil {
		if r := t.lookup(a, nil); r != nil && r.Type == typeBroadcast {
			return "BROADCAST"
		}
	}
	return "UNICAST"
}

// SourceTo returns the source address that an unbound socket would use for dst. The result is invalid if there is no
// route or no suitable address.
func (n *Netns) SourceTo(dst netip.Addr) netip.Addr {
	r, err := n.lookup(flow{dst: dst, iif: "lo"})
	if err != nil {
		return netip.Addr{}
	}
	return n.source(r, dst)
}
