package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Peer describes the container's side of a Link, which is usually a veth pair. Host.Apply configures this interface in
// the container's network namespace, and Host.Check verifies it. A Link stores its Peer as a string, so that Link stays
// comparable.
type Peer struct {
	// Device names a device of the node that is moved into the namespace, and moved back when the link is deleted. It
	// is "" for a veth.
	Device    string
	Netns     string         // path (or, in the simulator, name) of the network namespace
	Name      string         // interface name in the container, such as eth0
	MAC       MAC            // if zero, the kernel picks one
	MTU       int            // bytes, 68 to 65535
	Addresses []netip.Prefix // at most one of each family; v4 first
	// Alone lists the Addresses that get no route to their subnet (noprefixroute).
	Alone []netip.Prefix
	// Gateways are the next hops of the default routes, at most one of each family; v4 first. They are treated as
	// on-link even if they are outside the subnets of Addresses.
	Gateways []netip.Addr
	Routes   []PeerRoute // routes other than the default routes
	// TxOffload leaves transmit checksum offload on. It must be off with a userspace OVS, whose conntrack treats
	// packets without a checksum as invalid.
	TxOffload bool
	// RouteMTU, unless 0, is the MTU of the default routes in bytes. It is set when a route is created and
	// when the interface's MTU changes, and is not checked.
	RouteMTU int
}

// PeerRoute is a route inside a container. If Via is not set, the destination is directly reachable on the link.
type PeerRoute struct {
	Dst netip.Prefix
	Via netip.Addr
}

// Onlink reports whether a route through nextHop needs the onlink flag. That is the case if nextHop is set, and none of
// the Peer's addresses has a subnet route that covers nextHop.
func (p Peer) Onlink(nextHop netip.Addr) bool {
	return nextHop.IsValid() && !slices.ContainsFunc(p.Addresses, func(a netip.Prefix) bool {
		return a.Contains(nextHop) && !slices.Contains(p.Alone, a)
	})
}

// AllRoutes returns a default route for each of Gateways, followed by Routes.
func (p Peer) AllRoutes() []PeerRoute {
	var out []PeerRoute
	for _, gw := range p.Gateways {
		anywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if gw.Is6() {
			anywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		out = append(out, PeerRoute{Dst: anywhere, Via: gw})
	}
	return append(out, p.Routes...)
}

// NewPeer validates p, and returns it with addresses and gateways sorted by IP family.
func NewPeer(p Peer) (Peer, error) {
	bad := func(err error) (Peer, error) {
		return Peer{}, fmt.Errorf("peer %s in %s: %w", p.Name, p.Netns, err)
	}
	if err := checkWord("network namespace", p.Netns, 4096); err != nil {
		return bad(err)
	}
	if err := checkLinkName("name", p.Name); err != nil {
		return bad(err)
	}
	if p.Device != "" {
		if err := checkLinkName("device", p.Device); err != nil {
			return bad(err)
		}
	}
	if p.MTU < 68 || p.MTU > 65535 {
		return bad(fmt.Errorf("MTU %d: want 68 to 65535", p.MTU))
	}
	if p.RouteMTU != 0 && (p.RouteMTU < 68 || p.RouteMTU > p.MTU) {
		return bad(fmt.Errorf("MTU of routes %d: want 68 to %d", p.RouteMTU, p.MTU))
	}
	if p.MAC[0]&1 == 1 {
		return bad(fmt.Errorf("MAC %s: a group address", p.MAC))
	}
	var addrs [2]netip.Prefix
	for _, a := range p.Addresses {
		if err := checkPrefix("address", a); err != nil {
			return bad(err)
		}
		i := familyIndex(a.Addr())
		if addrs[i].IsValid() {
			return bad(fmt.Errorf("addresses %s and %s: want one of each family", addrs[i], a))
		}
		addrs[i] = a
	}
	var gws [2]netip.Addr
	for _, g := range p.Gateways {
		if err := checkAddr("gateway", g); err != nil {
			return bad(err)
		}
		i := familyIndex(g)
		switch {
		case gws[i].IsValid():
			return bad(fmt.Errorf("gateways %s and %s: want one of each family", gws[i], g))
		case !addrs[i].IsValid():
			return bad(fmt.Errorf("gateway %s: no address of its family", g))
		}
		gws[i] = g
	}
	for _, r := range p.Routes {
		if err := checkPrefix("route", r.Dst); err != nil {
			return bad(err)
		}
		if r.Dst != r.Dst.Masked() || (r.Via.IsValid() && r.Via.Is6() != r.Dst.Addr().Is6()) {
			return bad(fmt.Errorf("route %s via %s: want a network, and a next hop of its family", r.Dst, r.Via))
		}
	}
	p.Addresses = nil
	p.Gateways = nil
	for i := range 2 {
		if addrs[i].IsValid() {
			p.Addresses = append(p.Addresses, addrs[i])
		}
		if gws[i].IsValid() {
			p.Gateways = append(p.Gateways, gws[i])
		}
	}
	return p, nil
}

func familyIndex(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// String returns the Peer in the text form that Link.Peer stores, for example:
//
//	netns /run/netns/c1 dev eth0 address 0a:… mtu 1450 addr 10.10.1.2/24 via 10.10.1.1 tx off
func (p Peer) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "netns %s dev %s", p.Netns, p.Name)
	if p.Device != "" {
		b.WriteString(" was " + p.Device)
	}
	if p.MAC != (MAC{}) {
		b.WriteString(" address " + p.MAC.String())
	}
	b.WriteString(" mtu " + strconv.Itoa(p.MTU))
	if p.RouteMTU != 0 {
		b.WriteString(" route-mtu " + strconv.Itoa(p.RouteMTU))
	}
	for _, a := range p.Addresses {
		b.WriteString(" addr " + a.String())
		if slices.Contains(p.Alone, a) {
			b.WriteString(" noprefixroute")
		}
	}
	for _, g := range p.Gateways {
		b.WriteString(" via " + g.String())
	}
	for _, r := range p.Routes {
		b.WriteString(" route " + r.Dst.String())
		if r.Via.IsValid() {
			b.WriteString(" nexthop " + r.Via.String())
		}
	}
	if p.TxOffload {
		b.WriteString(" tx on")
	} else {
		b.WriteString(" tx off")
	}
	return b.String()
}

// ParsePeer parses the format of Peer.String.
func ParsePeer(text string) (Peer, error) {
	var p Peer
	w := newWordReader(text)
	for !w.done() {
		var err error
		switch s := w.next(); s {
		case "netns":
			p.Netns, err = w.value(s)
		case "dev":
			p.Name, err = w.value(s)
		case "was":
			p.Device, err = w.value(s)
		case "address":
			var m string
			if m, err = w.value(s); err == nil {
				p.MAC, err = ParseMAC(m)
			}
		case "mtu":
			var n uint64
			n, err = w.number(s, 31)
			p.MTU = int(n)
		case "route-mtu":
			var n uint64
			n, err = w.number(s, 31)
			p.RouteMTU = int(n)
		case "addr":
			var v string
			if v, err = w.value(s); err == nil {
				var a netip.Prefix
				a, err = parsePrefix(v)
				p.Addresses = append(p.Addresses, a)
				if w.accept("noprefixroute") {
					p.Alone = append(p.Alone, a)
				}
			}
		case "via":
			var g netip.Addr
			g, err = w.addr(s)
			p.Gateways = append(p.Gateways, g)
		case "route":
			var v string
			var r PeerRoute
			if v, err = w.value(s); err == nil {
				r.Dst, err = parsePrefix(v)
			}
			if err == nil && w.accept("nexthop") {
				r.Via, err = w.addr("nexthop")
			}
			p.Routes = append(p.Routes, r)
		case "tx":
			var v string
			if v, err = w.value(s); err == nil && v != "on" && v != "off" {
				err = fmt.Errorf("tx %q: want on or off", v)
			}
			p.TxOffload = v == "on"
		default:
			err = w.unknown(s)
		}
		if err != nil {
			return Peer{}, fmt.Errorf("peer: %w", err)
		}
	}
	return NewPeer(p)
}
