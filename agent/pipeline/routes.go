package pipeline

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/datapath/host"
)

// Gateway adds the host objects that need the gateway port to exist as a device: its link settings and addresses, the
// routes to the local Pods and the Service network, and the sysctls that the pipeline relies on.
func (n *Node) Gateway(l *List) {
	gateway := n.Cfg.ToHost.Name
	link, err := host.NewLink(host.Link{Name: gateway, Type: host.LinkDevice, MTU: n.Cfg.MTU, MAC: hostMAC(n.GWMAC),
		Alias: host.AliasPrefix + "gateway", TxOff: n.MarkInMAC})
	Add(l, link, err)
	sysctl(l, "net.ipv4.ip_forward", "1")
	// The bridge accepts ARP from the gateway only if the sender address is the gateway's address.
	sysctl(l, "net.ipv4.conf."+gateway+".arp_announce", "1")
	// Packets from other nodes' Pods may arrive through the tunnel while the route back uses the uplink. Loose mode (2)
	// accepts any route back, and overrides a strict mode (1) that is set for all devices.
	sysctl(l, "net.ipv4.conf."+gateway+".rp_filter", "2")
	if n.Cfg.LoopbackNodePorts() {
		// Let the node's packets to 127.0.0.1, and their replies, pass through the gateway port but no other device.
		sysctl(l, "net.ipv4.conf."+gateway+".route_localnet", "1")
	}
	if n.HasDSR() {
		// An endpoint's reply comes from the bridge with the load-balancer address as its source, and this node may
		// hold that address.
		sysctl(l, "net.ipv4.conf."+gateway+".accept_local", "1")
	}
	for _, v6 := range n.Cfg.Families() {
		gw, _ := n.Cfg.Gateway(v6)
		if v6 {
			sysctl(l, "net.ipv6.conf.all.forwarding", "1")
		}
		for _, cidr := range n.Cfg.PodCIDRs {
			if cidr.Addr().Is6() == v6 {
				a, err := host.NewAddress(host.Address{Prefix: netip.PrefixFrom(gw, cidr.Bits()), Link: gateway})
				Add(l, a, err)
				// The kernel also creates this route for the address, but ranks it behind the route of any device that
				// had such an address before.
				n.route(l, host.Route{Dst: cidr, Dev: gateway})
			}
		}
		nb, err := host.NewNeighbour(host.Neighbour{IP: ServiceVIP(v6), Link: gateway, MAC: hostMAC(VirtualMAC)})
		Add(l, nb, err)
		rule, err := host.NewRule(host.Rule{Family: family(v6), Priority: priorityHost, Table: hostTable})
		Add(l, rule, err)
		n.route(l, host.Route{Dst: hostPrefix(ServiceVIP(v6)), Dev: gateway})
		n.routeVirtual(l, n.nodePortTarget(v6))
		for _, c := range n.Cfg.ServiceCIDRs {
			if c.Addr().Is6() == v6 {
				n.routeViaBridge(l, c)
			}
		}
	}
}

// hostTable is the route table with the routes to Pods, Services and external addresses. A routing policy rule with the
// priority priorityHost makes the kernel consult hostTable before the main table and the tables of VPNs. Conflicting
// routes in those other tables therefore have no effect, and the agent need not remove them.
const (
	hostTable    = host.FirstTable
	priorityHost = 116
)

// fallbackTable is the route table that is consulted last, when no other table has a route, not even a default route.
const (
	fallbackTable    = host.LastTable
	priorityFallback = 32768 // the kernel's own last rule has 32767
)

// route adds the route r to the list, in Towtank's own route table (hostTable).
func (n *Node) route(l *List, r host.Route) {
	r.Table = hostTable
	o, err := host.NewRoute(r)
	Add(l, o, err)
}

// routeViaBridge adds the host route that sends packets for dst to the bridge.
func (n *Node) routeViaBridge(l *List, dst netip.Prefix) { n.routeViaBridgeIn(l, hostTable, dst) }

// routeViaBridgeIn is like routeViaBridge, but uses the given route table.
//
// An IPv6 route does not have the flag onlink. Linux refuses that flag if another device has a route in the main table
// that covers the next hop, such as fc00::/7. Without the flag, it looks the next hop up in the route's own table.
func (n *Node) routeViaBridgeIn(l *List, table uint32, dst netip.Prefix) {
	v6 := dst.Addr().Is6()
	gateway := n.Cfg.ToHost.Name
	if v6 && table != hostTable { // hostTable always has this route
		nextHop, err := host.NewRoute(host.Route{Dst: hostPrefix(ServiceVIP(v6)), Dev: gateway, Table: table})
		Add(l, nextHop, err)
	}
	r, err := host.NewRoute(host.Route{Dst: dst, Via: ServiceVIP(v6), Dev: gateway, Onlink: !v6, Table: table})
	Add(l, r, err)
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// PodAddress adds the route, the ipset entry and the masquerade rules for a local Pod whose address ip is outside the
// node's Pod CIDR.
func (n *Node) PodAddress(l *List, ip netip.Addr) {
	n.route(l, host.Route{Dst: hostPrefix(ip), Dev: n.Cfg.ToHost.Name})
	e, err := host.NetEntry(setName(setPods, ip.Is6()), hostPrefix(ip))
	Add(l, e, err)
	n.masqueradePods(l, hostPrefix(ip))
}

// PeerRoutes adds the host's routes and ipset entries for the Pod CIDR of another node. The parameter peer is that
// node's transport address.
func (n *Node) PeerRoutes(l *List, cidr netip.Prefix, peer netip.Addr) {
	v6 := cidr.Addr().Is6()
	pods, err := host.NetEntry(setName(setPods, v6), cidr)
	Add(l, pods, err)
	if _, ok := n.Cfg.Gateway(peer.Is6()); ok {
		node, err := host.NetEntry(setName(setNodes, peer.Is6()), hostPrefix(peer))
		Add(l, node, err)
	}
	if n.Cfg.NeedsTunnel(peer) {
		n.routeViaBridge(l, cidr)
		return
	}
	if n.Cfg.TrafficMode == config.Hybrid { // see repliesByTunnel
		n.routeViaBridgeIn(l, replyTable, cidr)
	}
	// For a peer in another subnet, only the network between the nodes can have a route.
	for _, device := range n.Cfg.Interfaces() {
		if own := device.Address(v6); own.Contains(peer) {
			n.route(l, host.Route{Dst: cidr, Via: peer, Dev: device.Name, Src: own.Addr()})
			return
		}
	}
}

// EgressAddress adds the Egress IP ip as an address of the uplink.
func (n *Node) EgressAddress(l *List, ip netip.Addr) { n.CardAddress(l, ip, n.Cfg.Uplink) }
