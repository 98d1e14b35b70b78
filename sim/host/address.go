package host

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"towtank/datapath"
	"towtank/datapath/host"
)

// Routing protocol numbers (rtnetlink's RTPROT_*). They record the origin of a route or an address that the agent did
// not create.
const (
	protoKernel = 2
	protoBoot   = 3
	protoStatic = 4
)

// address is an IP address that is assigned to a link.
type address struct {
	host.Address
	link      *Link
	secondary bool // set for an IPv4 address if the link has an earlier one in the same subnet
}

var errAddressAssigned = toolError("Error: ipv4: Address already assigned.")

func (n *Netns) findAddress(l *Link, p netip.Prefix) *address {
	for _, a := range n.addrsByIP[p.Addr()] {
		if a.link == l && a.Prefix == p {
			return a
		}
	}
	return nil
}

// addAddress assigns the address a to its link, and adds the address's local routes. If the link is up, addAddress also
// calls addConnectedRoute. It returns an error if the link already has the address, which for IPv4 includes the prefix
// length.
func (n *Netns) addAddress(a *address) error {
	ip := a.Prefix.Addr()
	family := famIndex(ip)
	l := a.link
	for _, o := range n.addrsByIP[ip] {
		if o.link == l && (family == ipv6 || o.Prefix == a.Prefix) {
			return fmt.Errorf("address %s on %s: %w", a.Prefix, l.name, errAddressAssigned)
		}
	}
	if family == ipv4 {
		for _, o := range l.addrs[ipv4] {
			if !o.secondary && o.Prefix.Masked() == a.Prefix.Masked() {
				a.secondary = true
			}
		}
	}
	i := len(l.addrs[family])
	if !a.secondary {
		for i > 0 && l.addrs[family][i-1].secondary {
			i--
		}
	}
	l.addrs[family] = slices.Insert(l.addrs[family], i, a)
	n.addrsByIP[ip] = append(n.addrsByIP[ip], a)
	n.addLocalRoute(a)
	if l.up {
		n.addConnectedRoute(a)
	}
	n.emitEvent(datapath.AddressEvent{Addr: ip, Link: l.name, Present: true})
	return nil
}

func (n *Netns) addLocalRoute(a *address) {
	st := n.ip[famIndex(a.Prefix.Addr())]
	add := func(dst netip.Prefix, typ host.RouteType, scope string) {
		st.table(host.TableLocal).add(&route{Route: host.Route{
			Type: typ, Dst: dst, Dev: a.link.name, Scope: scope, Src: a.Prefix.Addr(), Table: host.TableLocal,
			Proto: protoKernel,
		}, link: a.link})
	}
	ip := a.Prefix.Addr()
	if ip.Is6() {
		st.table(host.TableLocal).add(&route{Route: host.Route{Type: typeLocal, Dst: netip.PrefixFrom(ip, 128),
			Dev: a.link.name, Table: host.TableLocal, Proto: protoKernel}, link: a.link})
		return
	}
	add(netip.PrefixFrom(ip, 32), typeLocal, "host")
	if a.link == n.lo {
		add(a.Prefix.Masked(), typeLocal, "host")
	}
	if !a.secondary && a.Prefix.Bits() < 31 && a.link != n.lo {
		add(netip.PrefixFrom(broadcastOf(a.Prefix), 32), typeBroadcast, "link")
	}
}

func broadcastOf(p netip.Prefix) netip.Addr {
	b := p.Addr().As4()
	for i := p.Bits(); i < 32; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	return netip.AddrFrom4(b)
}

// addConnectedRoute adds the route to the subnet of the given address, unless that route exists. It adds no route for a
// secondary address, a noprefixroute address, an address on lo, or an IPv4 /32 address.
func (n *Netns) addConnectedRoute(a *address) {
	ip := a.Prefix.Addr()
	isSlash32 := ip.Is4() && a.Prefix.IsSingleIP()
	if a.NoPrefixRoute || a.secondary || a.link == n.lo || isSlash32 {
		return
	}
	r := &route{Route: host.Route{Dst: a.Prefix.Masked(), Dev: a.link.name, Table: host.TableMain, Proto: protoKernel},
		link: a.link}
	if ip.Is4() {
		r.Scope = "link"
		r.Src = ip
	} else {
		r.Metric = 256
	}
	t := n.ip[famIndex(ip)].table(host.TableMain)
	for _, o := range t.bucket(r.Dst) {
		if o.link == r.link && o.Metric == r.Metric && o.Proto == protoKernel {
			return
		}
	}
	t.add(r)
}

// removeAddress removes the given address from its link, along with the address's routes.
//
// The flag promote is the sysctl promote_secondaries, and matters only when a primary IPv4 address is removed. If the
// flag is set, the first secondary address of the subnet becomes the primary. Otherwise the subnet's secondary
// addresses are removed too.
func (n *Netns) removeAddress(a *address, promote bool) {
	ip := a.Prefix.Addr()
	l := a.link
	family := famIndex(ip)
	subnet := a.Prefix.Masked()
	var secondaries []*address
	if family == ipv4 && !a.secondary {
		for _, o := range l.addrs[ipv4] {
			if o != a && o.secondary && o.Prefix.Masked() == subnet {
				secondaries = append(secondaries, o)
			}
		}
	}
	if !promote {
		for _, o := range secondaries {
			n.removeAddress(o, false)
		}
		secondaries = nil
	}
	l.addrs[family] = slices.DeleteFunc(l.addrs[family], func(o *address) bool { return o == a })
	n.addrsByIP[ip] = slices.DeleteFunc(n.addrsByIP[ip], func(o *address) bool { return o == a })
	lastCopy := len(n.addrsByIP[ip]) == 0
	if lastCopy {
		delete(n.addrsByIP, ip)
	}
	st := n.ip[family]
	// A link can have an IPv4 address with two prefix lengths. It keeps the address until both are gone.
	stays := slices.ContainsFunc(n.addrsByIP[ip], func(o *address) bool { return o.link == l })
	if !stays {
		st.table(host.TableLocal).remove(func(r *route) bool {
			return r.link == l && r.Type == typeLocal && r.Dst.Addr() == ip && r.Dst.IsSingleIP()
		}, netip.PrefixFrom(ip, ip.BitLen()))
	}
	if !a.secondary {
		stillThere := slices.ContainsFunc(l.addrs[family], func(o *address) bool {
			return !o.secondary && !o.NoPrefixRoute && o.Prefix.Masked() == subnet
		})
		if !stillThere {
			st.table(host.TableMain).remove(func(r *route) bool { return r.link == l && r.Proto == protoKernel },
				subnet)
		}
		if family == ipv4 && subnet.Bits() < 31 {
			bc := netip.PrefixFrom(broadcastOf(a.Prefix), 32)
			st.table(host.TableLocal).remove(func(r *route) bool {
				return r.link == l && r.Type == typeBroadcast &&
					r.Src == ip
			}, bc)
		}
	}
	if len(secondaries) > 0 {
		n.promoteAddress(secondaries[0])
	}
	if lastCopy {
		if st.routeCountBySrc[ip] > 0 {
			st.deleteRoutes(func(r *route) bool { return r.Src == ip && r.Proto != protoKernel })
		}
		n.ct.flushMasquerade(ip)
	}
	if family == ipv4 && len(l.addrs[ipv4]) == 0 {
		// Linux disables IPv4 on a link that has no address, which deletes the link's routes.
		st.deleteRoutesOf(l, func(*route) bool { return true })
		if a.Proto == host.ProtoTowtank {
			defer n.emitNetworks() // The routes of other software have gone too.
		}
	}
	if !stays {
		n.emitEvent(datapath.AddressEvent{Addr: ip, Link: l.name})
	}
}

// promoteAddress turns a secondary IPv4 address into the primary address of its subnet, and adds the routes that a
// primary address has.
func (n *Netns) promoteAddress(a *address) {
	l := a.link
	a.secondary = false
	rest := slices.DeleteFunc(slices.Clone(l.addrs[ipv4]), func(o *address) bool { return o == a })
	i := len(rest)
	for i > 0 && rest[i-1].secondary {
		i--
	}
	l.addrs[ipv4] = slices.Insert(rest, i, a)
	n.addLocalRoute(a)
	if l.up {
		n.addConnectedRoute(a)
	}
}

// AddAddress assigns the address p to the named link. The address is not marked as owned by the agent; use Apply for
// the agent's addresses.
func (n *Netns) AddAddress(link string, p netip.Prefix) error {
	l := n.links[link]
	if l == nil {
		return errNoDevice(link)
	}
	o, err := host.NewAddress(host.Address{Prefix: p, Link: link, Proto: protoStatic})
	if err != nil {
		return err
	}
	o.Proto = 0
	defer n.emitNetworks()
	return n.addAddress(&address{Address: o, link: l})
}

// DelAddress removes the address p from the named link.
func (n *Netns) DelAddress(link string, p netip.Prefix) error {
	l := n.links[link]
	if l == nil {
		return errNoDevice(link)
	}
	a := n.findAddress(l, p)
	if a == nil {
		return fmt.Errorf("address %s on %s: Cannot assign requested address", p, link)
	}
	n.removeAddress(a, n.promotesSecondaries(l))
	n.emitNetworks()
	return nil
}

func (n *Netns) promotesSecondaries(l *Link) bool {
	return n.confMax(l, ipv4, "promote_secondaries") > 0
}

// Addresses returns the sorted addresses of all links except lo.
func (n *Netns) Addresses() []netip.Prefix {
	var out []netip.Prefix
	for _, a := range n.sortedAddresses() {
		if a.link != n.lo {
			out = append(out, a.Prefix)
		}
	}
	return out
}

// Holds reports whether the given address is assigned to a link of the namespace, or has a proxy neighbour entry. It
// ignores the addresses on kube-ipvs0, which kube-proxy in IPVS mode binds on every node.
func (n *Netns) Holds(a netip.Addr) bool {
	if slices.ContainsFunc(n.addrsByIP[a], func(own *address) bool { return own.link.name != "kube-ipvs0" }) {
		return true
	}
	return len(n.neigh.proxies) > 0 && slices.ContainsFunc(n.Links(), func(l *Link) bool {
		_, proxy := n.neigh.proxies[neighKey{l, a}]
		return proxy
	})
}

// HasAddress reports whether the given address is assigned to any link of the namespace.
func (n *Netns) HasAddress(a netip.Addr) bool { return len(n.addrsByIP[a]) > 0 }

// LinksWith returns the links that have the address ip, ordered by interface index.
func (n *Netns) LinksWith(ip netip.Addr) (links []*Link) {
	for _, a := range n.addrsByIP[ip] {
		links = append(links, a.link)
	}
	slices.SortFunc(links, func(a, b *Link) int { return a.index - b.index })
	return slices.Compact(links)
}

func (n *Netns) sortedAddresses() []*address {
	var out []*address
	for _, ip := range slices.SortedFunc(maps.Keys(n.addrsByIP), netip.Addr.Compare) {
		out = append(out, n.addrsByIP[ip]...)
	}
	return out
}

// isLocal reports whether the given address is assigned to a link of the namespace, or lies in 127.0.0.0/8.
func (n *Netns) isLocal(a netip.Addr) bool {
	return len(n.addrsByIP[a]) > 0 || (a.Is4() && a.As4()[0] == 127)
}

// Addresses returns the addresses on the link, sorted.
func (l *Link) Addresses() []netip.Prefix {
	var out []netip.Prefix
	for _, a := range l.ns.sortedAddresses() {
		if a.link == l {
			out = append(out, a.Prefix)
		}
	}
	return out
}

// listedAddresses returns the link's addresses of one family in the order in which Linux lists them. In IPv4, that is
// the oldest first, but primary before secondary ones. In IPv6, it is the newest first, but link-local ones last.
func (l *Link) listedAddresses(family int) []*address {
	if family == ipv4 {
		return l.addrs[ipv4]
	}
	list := slices.Clone(l.addrs[ipv6])
	slices.Reverse(list)
	slices.SortStableFunc(list, func(a, b *address) int {
		return btoi(a.Prefix.Addr().IsLinkLocalUnicast()) - btoi(b.Prefix.Addr().IsLinkLocalUnicast())
	})
	return list
}
