//go:build linux

package netns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"towtank/e2e/machine/link"
	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/sim"
	"towtank/sim/packet"
)

// defaultServedPorts are the ports that an external host serves unless the scenario lists others.
var defaultServedPorts = []sim.Port{
	{Proto: packet.ProtoTCP, Port: defaultPort},
	{Proto: packet.ProtoUDP, Port: defaultPort},
}

// external is a host outside the cluster.
type external struct {
	c         *cluster
	name      string
	space     *space.Space
	addrs     []netip.Addr
	next      *machine // default next hop; nil means the first node, unless noNextHop is set
	noNextHop bool

	network *network // the host's network, or nil if it is in the nodes' subnet

	mu            sync.Mutex
	onLinkRoutes  map[netip.Addr]bool // addresses outside the host's subnets that have an on-link route
	markByNextHop map[netip.Addr]int  // the fwmark that selects each next hop
}

// addr returns the host's IPv4 or IPv6 address, or an invalid address if it has none of that family.
func (x *external) addr(v6 bool) netip.Addr {
	for _, a := range x.addrs {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

func (c *cluster) newExternal(name string, addrs []netip.Addr, in *network, serve []sim.Port) (*external, error) {
	s, err := space.New(c.prefix + name)
	if err != nil {
		return nil, err
	}
	c.wire.addClient(addrs)
	x := &external{c: c, name: name, space: s, addrs: addrs, network: in, onLinkRoutes: map[netip.Addr]bool{},
		markByNextHop: map[netip.Addr]int{}}
	if err := x.start(serve); err != nil {
		s.Close()
		return nil, fmt.Errorf("external host %s: %w", name, err)
	}
	return x, nil
}

// plugIntoNetwork connects the host to its VLAN, and adds a default route through the VLAN's router.
func (x *external) plugIntoNetwork() error {
	if err := x.c.fabric.Plug(x.name, x.space, physical, macOf(x.name)); err != nil {
		return err
	}
	router := x.network.CIDR.Addr().Next()
	return x.space.Do(func() error {
		return errors.Join(space.Command("", "ip", "link", "set", physical, "addrgenmode", "none", "up"),
			space.Sysctl("net/ipv4/conf/"+physical+"/arp_ignore", "8"), x.network.join(physical, uplink, x.addrs...),
			space.Command("", ipCommand(router, "route", "add", "default", "via", router.String())...))
	})
}

func (x *external) plug() error {
	if x.network != nil && x.network.VLAN == 0 {
		return x.plugIntoSegment()
	}
	if x.network != nil {
		return x.plugIntoNetwork()
	}
	if err := x.c.fabric.Plug(x.name, x.space, uplink, macOf(x.name)); err != nil {
		return err
	}
	err := x.space.Do(func() error {
		// The userspace datapath forwards frames unchanged, so turn checksum offload off.
		return errors.Join(space.Command("", "ethtool", "-K", uplink, "tx", "off"),
			link.SetUp(uplink, onSubnet(x.addrs)...))
	})
	return errors.Join(err, x.c.routeToNetworks(x.space, nil), x.c.routePodsFrom(x.space, x.addrs...))
}

func (x *external) start(serve []sim.Port) error {
	if err := x.plug(); err != nil {
		return err
	}
	if err := x.space.StartPeer(x.c.programs.peer); err != nil {
		return err
	}
	for _, p := range serve {
		if p.Proto == packet.ProtoSCTP && !onKernel() {
			continue // SCTP probes are skipped on the userspace datapath
		}
		if err := x.space.Peer.Serve(peer.Port{Proto: packet.ProtoName(p.Proto), Port: p.Port,
			Name: x.name, ZoneFile: x.c.zoneFile()}); err != nil {
			return err
		}
	}
	return nil
}

// prepareRoute sets up the external host's route to address dst. It returns the fwmark that the connection must use, or
// 0 for none.
//
// If dst is neither on the host's Ethernet segment nor behind a VLAN's router, the route leads through the node
// nextHop. That is the case for a Pod IP, for example. A nil nextHop selects the host's default next hop, if it has
// one. Each next hop has its own fwmark and routing table, so that connections through different nodes do not
// interfere.
func (x *external) prepareRoute(dst netip.Addr, nextHop *machine) (mark int, err error) {
	hasPodRoute := nextHop == nil && x.c.opts.NoSNAT && containsAddr(x.c.wire.opts.pods, dst)
	if x.network != nil || x.c.routed(dst) || hasPodRoute {
		return 0, nil
	}
	if x.c.isOnSegment(x, dst) {
		return 0, x.setOnLinkRoute(dst, !x.onLink(dst))
	}
	if nextHop == nil {
		nextHop = x.next
	}
	if nextHop == nil && !x.noNextHop && len(x.c.nodes()) > 0 {
		nextHop = x.c.nodes()[0]
	}
	if nextHop == nil || !nextHop.transport(dst.Is6()).IsValid() {
		return 0, nil
	}
	return x.markForNextHop(nextHop.transport(dst.Is6()))
}

func (x *external) onLink(dst netip.Addr) bool {
	return slices.ContainsFunc(x.addrs, func(a netip.Addr) bool {
		return a.Is6() == dst.Is6() && netip.PrefixFrom(a, transportBits(a)).Masked().Contains(dst)
	})
}

// ipCommand returns an ip(8) command line with the given arguments. It adds the option -6 if address a is IPv6.
func ipCommand(a netip.Addr, args ...string) []string {
	if a.Is6() {
		return append([]string{"ip", "-6"}, args...)
	}
	return append([]string{"ip"}, args...)
}

// setOnLinkRoute adds a host route to dst on the uplink if onLink is true, and otherwise removes that route.
func (x *external) setOnLinkRoute(dst netip.Addr, onLink bool) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.onLinkRoutes[dst] == onLink {
		return nil
	}
	x.onLinkRoutes[dst] = onLink
	to := netip.PrefixFrom(dst, dst.BitLen()).String()
	if !onLink {
		_, _ = x.space.Run(ipCommand(dst, "route", "del", to)...) // a scenario may have deleted the route already
		return nil
	}
	_, err := x.space.Run(ipCommand(dst, "route", "replace", to, "dev", uplink)...)
	return err
}

// firstTable is the base number of the routing tables on an external host, which has one table for each next hop. A
// table's number is firstTable plus the fwmark that selects the table.
const firstTable = 1000

// markForNextHop returns the fwmark that routes the host's packets through the given next hop. The first call for an
// address creates a routing table and a policy rule for that fwmark.
func (x *external) markForNextHop(hop netip.Addr) (int, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if mark := x.markByNextHop[hop]; mark != 0 {
		return mark, nil
	}
	mark := len(x.markByNextHop) + 1
	table := fmt.Sprint(firstTable + mark)
	addRoute := ipCommand(hop, "route", "replace", "default", "via", hop.String(), "dev", uplink, "table", table)
	if _, err := x.space.Run(addRoute...); err != nil {
		return 0, err
	}
	addRule := ipCommand(hop, "rule", "add", "fwmark", fmt.Sprint(mark), "lookup", table)
	if _, err := x.space.Run(addRule...); err != nil {
		return 0, err
	}
	x.markByNextHop[hop] = mark
	return mark, nil
}

// isOnSegment reports whether external host x should send packets for address dst directly, without a next hop. That is
// true for the primary address of any node or external host, even if that machine is down or unreachable. It is also
// true for any other address that a node holds now, if x can reach that node.
func (c *cluster) isOnSegment(x *external, dst netip.Addr) bool {
	for _, m := range c.nodes() {
		if slices.Contains(m.addresses(), dst) {
			return true
		}
		if m.isUp() && c.reachable(m.name, x.name) && m.hasAddress(dst) {
			return true
		}
	}
	for _, o := range c.externals {
		if slices.Contains(o.addrs, dst) {
			return true
		}
	}
	return false
}
