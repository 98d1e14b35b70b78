package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	datahost "towtank/datapath/host"
	"towtank/sim/host"
	"towtank/sim/packet"
	"towtank/sim/underlay"
)

// External is a host outside the cluster, on the nodes' subnet or on a network of its own.
type External struct {
	world     *World
	name      string
	index     int
	addrs     []netip.Addr
	net       string // "" for the nodes' subnet
	next      *Node  // next hop for addresses that are not on its link; nil means the first node, unless noNextHop
	noNextHop bool
	ns        *host.Netns
	via       map[netip.Addr]netip.Addr // the next hop of each host route that prepare has added
}

// Name returns the host's name.
func (x *External) Name() string { return x.name }

// Netns returns the host's network namespace.
func (x *External) Netns() *host.Netns { return x.ns }

// Net returns the name of the host's network, "" for the nodes' subnet.
func (x *External) Net() string { return x.net }

// Addr returns the host's IPv6 address if v6 is set, and otherwise its IPv4 address. The result is invalid if the host
// has no such address.
func (x *External) Addr(v6 bool) netip.Addr {
	for _, a := range x.addrs {
		if a.Is6() == v6 {
			return a
		}
	}
	return netip.Addr{}
}

// ExternalConfig configures an external host.
type ExternalConfig struct {
	Name  string
	Addrs []netip.Addr // if empty, the next default addresses
	Net   string
	Serve []Port // empty: 8080/tcp and 8080/udp
	// Next names the node that gets packets for addresses that are not on the host's link. If it is empty, the first
	// node does. With NoNext, the host has no such next hop.
	Next string
}

// NoNext is the value of ExternalConfig.Next for a host that uses no node as its next hop.
const NoNext = "none"

// Port is a port and IP protocol number.
type Port struct {
	Proto uint8
	Port  uint16
}

// AddExternal adds a host outside the cluster.
func (w *World) AddExternal(c ExternalConfig) (*External, error) {
	if w.externals[c.Name] != nil {
		return nil, fmt.Errorf("external %s exists", c.Name)
	}
	k := len(w.extOrder) + 1
	if w.externals[apiServer] != nil {
		k--
	}
	x := &External{world: w, name: c.Name, index: k, addrs: c.Addrs, net: c.Net, via: map[netip.Addr]netip.Addr{}}
	if len(x.addrs) == 0 {
		if c.Net != "" {
			nw := w.nets[c.Net]
			if nw == nil {
				return nil, fmt.Errorf("external %s: network %s does not exist", c.Name, c.Net)
			}
			a := underlay.HostAddress(nw.cidr, 100+k)
			if !nw.cidr.Contains(a) {
				return nil, fmt.Errorf("external %s: %s has no address number %d: give it one with ip=", c.Name,
					nw.cidr, 100+k)
			}
			x.addrs = []netip.Addr{a}
		} else {
			if w.opts.V4 {
				x.addrs = append(x.addrs, addressOf(100, k, false))
			}
			if w.opts.V6 {
				x.addrs = append(x.addrs, addressOf(100, k, true))
			}
		}
	}
	x.noNextHop = c.Next == NoNext
	if c.Next != "" && !x.noNextHop {
		x.next = w.nodes[c.Next]
		if x.next == nil {
			return nil, fmt.Errorf("external %s: node %s does not exist", c.Name, c.Next)
		}
	}
	x.ns = host.New(host.Config{Name: c.Name, Now: w.queue.Now, Queue: w.packets, Delivered: w.traffic.onDelivery,
		Seen: w.captureHook(c.Name)})
	x.ns.SetTracer(w.activeTracer(), c.Name)
	var vlan uint16
	if nw := w.nets[c.Net]; nw != nil {
		vlan = nw.vlan
	}
	w.attach(c.Name, x.ns, macOf(c.Name), vlan, x.addrs)
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		w.joinGatewayVLAN(x, w.nets[name])
	}
	if nw, isSeparate := w.separateNets.Named(c.Net); isSeparate {
		if err := w.fabric.SetSegment(c.Name, nw.Segment()); err != nil {
			return nil, err
		}
	}
	if nw := w.nets[c.Net]; nw != nil {
		anywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if nw.cidr.Addr().Is6() {
			anywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}
		if err := x.ns.AddRoute(datahost.Route{Dst: anywhere, Via: nw.gateway(), Dev: Uplink}); err != nil {
			w.reportProblem(c.Name + ": " + err.Error())
		}
	} else {
		w.addRoutes(x.ns)
	}
	serve := c.Serve
	if len(serve) == 0 {
		serve = []Port{{packet.ProtoTCP, 8080}, {packet.ProtoUDP, 8080}}
	}
	for _, p := range serve {
		x.ns.Listen(p.Proto, p.Port, w.traffic.server(c.Name, p.Proto, p.Port))
	}
	w.externals[c.Name] = x
	w.extOrder = append(w.extOrder, x)
	w.routePods()
	return x, nil
}

// nextHop returns the node through which the external host routes packets for addresses that are not on its link. It
// returns nil if the host uses no such node.
func (x *External) nextHop() *Node {
	if (x.next == nil || x.next.removed) && !x.noNextHop && len(x.world.nodeOrder) > 0 {
		return x.world.nodeOrder[0]
	}
	return x.next
}

// prepare sets up the host route that the external host needs to reach dst. If a machine on the link has dst, the host
// sends to it directly. Other destinations, such as Pods and most load-balancer addresses, are routed through a node,
// because nothing answers ARP for them. That node is viaNode, or x.nextHop() if viaNode is nil.
//
// For a host on a VLAN network, prepare does nothing, because that host uses its router.
func (x *External) prepare(dst netip.Addr, viaNode *Node) error {
	if x.net != "" {
		return nil // its router has the routes, and no node is on its link
	}
	hasPodRoute := viaNode == nil && x.world.opts.NoSNAT && x.world.isPodSource(dst)
	if viaNode == nil {
		viaNode = x.nextHop()
	}
	var via netip.Addr
	if viaNode != nil {
		via = viaNode.transport(dst.Is6())
	}
	if !via.IsValid() && !x.noNextHop {
		return nil
	}
	if x.world.hasOwnerOnLink(x, dst) {
		via = netip.Addr{}
		if !x.onLink(dst) && !x.world.inNetwork(dst) {
			via = dst
		}
	}
	if hasPodRoute {
		via = netip.Addr{}
	}
	if p := x.world.peek; p != nil {
		if _, noted := p.via[externalDst{x, dst}]; !noted {
			p.via[externalDst{x, dst}] = x.via[dst]
		}
	}
	return x.route(dst, via)
}

// foundOnLink is called when a node gets the given address. External hosts in that address's subnet remove their host
// route to it, because they can now reach it directly.
func (w *World) foundOnLink(a netip.Addr) {
	for _, x := range w.extOrder {
		if x.onLink(a) {
			_ = x.route(a, netip.Addr{}) // removing a route has no error
		}
	}
}

// onLink reports whether dst is in one of the external host's own subnets.
func (x *External) onLink(dst netip.Addr) bool {
	return slices.ContainsFunc(x.ns.Addresses(), func(p netip.Prefix) bool { return p.Masked().Contains(dst) })
}

// route sets the external host's route to the single address dst, through nextHopIP. If nextHopIP is invalid, the route
// is removed. If nextHopIP equals dst, the route is on-link.
func (x *External) route(dst, nextHopIP netip.Addr) error {
	old := x.via[dst]
	if old == nextHopIP {
		return nil
	}
	route := ipCommand(dst) + " route %s " + netip.PrefixFrom(dst, dst.BitLen()).String()
	if old.IsValid() {
		// Ignore errors, because the route may have been deleted by hand.
		_, _ = x.ns.Exec(fmt.Sprintf(route, "del"))
		delete(x.via, dst)
	}
	if !nextHopIP.IsValid() {
		return nil
	}
	x.via[dst] = nextHopIP
	text := fmt.Sprintf(route, "add")
	if nextHopIP != dst {
		text += " via " + nextHopIP.String()
	}
	_, err := x.ns.Exec(text + " dev " + Uplink)
	return err
}

// hasOwnerOnLink reports whether the external host x should reach dst without a node as next hop. That is the case if
// dst is:
//   - the address of a node, even one that is powered off, or of an external host;
//   - an additional address, such as an Egress IP, on a powered-on node that x can reach;
//   - the address of a Pod's secondary interface, if Options.SecondNIC is set.
func (w *World) hasOwnerOnLink(x *External, dst netip.Addr) bool {
	for _, n := range w.nodeOrder {
		if n.v4 == dst || n.v6 == dst {
			return true
		}
		if n.up && w.reachable(n.name, x.name) && n.ns.Holds(dst) {
			return true
		}
	}
	for _, o := range w.extOrder {
		if slices.Contains(o.addrs, dst) {
			return true
		}
	}
	return w.opts.SecondNIC && slices.ContainsFunc(kubeletOf(w).Sandboxes(), func(s *sandbox) bool {
		return s.Net.HasAddress(dst) && !slices.Contains(s.Addresses(), dst) // on a secondary interface
	})
}
