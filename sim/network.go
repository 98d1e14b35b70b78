package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	datahost "towtank/datapath/host"
	"towtank/internal/sim/underlay"
	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/packet"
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

// network is a subnet with a router. It is a VLAN on the nodes' uplinks, or has a link of its own if vlan is 0.
type network struct {
	name string
	cidr netip.Prefix
	vlan uint16
	// router is the router's address on the nodes' subnet.
	router netip.Addr
	ns     *host.Netns // of the router
	// isOnUplinks is set for a network from AddGateway. The address router is then inside cidr.
	isOnUplinks bool
}

// gateway returns the router's address in the network.
func (nw *network) gateway() netip.Addr {
	if nw.isOnUplinks {
		return nw.router
	}
	return nw.cidr.Addr().Next()
}

// addRouteTo adds a route in namespace ns to the network nw, through that network's router, unless ns is a node that
// needs none. dev is the link that connects ns to the nodes' subnet.
func (w *World) addRouteTo(ns *host.Netns, nw *network, dev string) {
	if nw.isOnUplinks {
		w.addRouteToGateway(ns, nw, dev)
		return
	}
	if !w.separateNets.NeedsRoute(ns.Name(), nw.name) {
		return
	}
	if nw.router.Is6() && !ns.SourceTo(nw.router).IsValid() { // the machine has only IPv4
		return
	}
	if err := ns.AddRoute(datahost.Route{Dst: nw.cidr, Via: nw.router, Dev: dev}); err != nil {
		w.reportProblem(nw.name + ": " + err.Error())
	}
}

// RouterAt reports whether the given address is the gateway of a network from AddNetwork, which is the network's first
// host address. If so, it also returns the network's VLAN ID.
func (w *World) RouterAt(a netip.Addr) (vlan int, found bool) {
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		if n := w.nets[name]; n.gateway() == a {
			return int(n.vlan), true
		}
	}
	return 0, false
}

// VLANsOf returns the VLAN IDs of the networks from AddNetwork that contain the given address. If there is no such
// network, it returns only 0, which stands for the untagged network.
func (p privateWorld) VLANsOf(a netip.Addr) (vlans []int) {
	w := p.world
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		if n := w.nets[name]; n.cidr.Contains(a) {
			vlans = append(vlans, int(n.vlan))
		}
	}
	if len(vlans) == 0 {
		return []int{0}
	}
	return vlans
}

// AddNetwork adds a VLAN with the subnet cidr. A router has the subnet's first host address, and connects the VLAN to
// the nodes' subnet.
func (w *World) AddNetwork(name string, cidr netip.Prefix, vlan int) error {
	if w.nets[name] != nil {
		return fmt.Errorf("network %s exists", name)
	}
	w.nets[name] = &network{name: name, cidr: cidr.Masked(), vlan: uint16(vlan),
		router: addressOf(250, len(w.nets)+1, cidr.Addr().Is6())}
	a := w.nets[name].router
	native := []netip.Prefix{netip.PrefixFrom(a, w.prefixLen(a))}
	router, err := w.fabric.Network(name, []netip.Prefix{cidr.Masked()}, uint16(vlan), native,
		host.Config{Now: w.queue.Now})
	if err != nil {
		delete(w.nets, name)
		return err
	}
	w.nets[name].ns = router
	w.routeToNetwork(w.nets[name])
	return nil
}

// routeToNetwork adds the routes between the new network nw and the rest of the world.
func (w *World) routeToNetwork(nw *network) {
	// Machines on the nodes' subnet reach the network through its router.
	for _, n := range w.nodeOrder {
		w.addRouteTo(n.ns, nw, Uplink)
		n.ByHand()
	}
	for _, x := range w.extOrder {
		if x.net == "" {
			w.addRouteTo(x.ns, nw, Uplink)
		}
	}
	// So do the routers of the other networks.
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		if other := w.nets[name]; other != nw && other.router.Is6() == nw.router.Is6() {
			w.addRouteTo(other.ns, nw, fabric.NativeLink)
			w.addRouteTo(nw.ns, other, fabric.NativeLink)
		}
	}
	if ns := w.traffic.endpointNS; ns != nil && w.traffic.endpointCount > 0 {
		w.addRouteTo(ns, nw, Uplink)
	}
	w.routePods()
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

// attach adds an uplink to namespace ns, with the given MAC and IP addresses. It plugs the uplink into a new port of
// the simulated Ethernet switch, with the given name and VLAN.
func (w *World) attach(name string, ns *host.Netns, mac packet.MAC, vlan uint16, addrs []netip.Addr) {
	ns.AddLink(Uplink, mac, 1500, nil)
	if err := w.fabric.Attach(name, vlan, ns, Uplink); err != nil {
		w.reportProblem(name + ": " + err.Error())
		return
	}
	for _, a := range addrs {
		if err := ns.AddAddress(Uplink, netip.PrefixFrom(a, w.prefixLen(a))); err != nil {
			w.reportProblem(name + ": " + err.Error())
		}
	}
}

// prefixLen returns the prefix length with which the given address is configured on a link. That is the length of a
// VLAN network that contains the address, or else the length of its Subnet.
func (w *World) prefixLen(a netip.Addr) int {
	for _, name := range slices.Sorted(maps.Keys(w.nets)) { // two may overlap
		if nw := w.nets[name]; nw.cidr.Contains(a) && !nw.isOnUplinks {
			return nw.cidr.Bits()
		}
	}
	return Subnet(a).Bits()
}

// macOf derives a locally administered MAC address from a hash of name.
func macOf(name string) packet.MAC {
	m := packet.MAC{0x02}
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	for i := 1; i < 6; i++ {
		m[i] = byte(h >> (8 * i))
	}
	return m
}

// partition is a network partition. Switch ports in different groups cannot reach each other. A port that is in no
// group reaches all others.
type partition struct{ groups [][]string }

// apiServer is the name of the API server in a network partition, and as an external host (see AddAPIServer).
const apiServer = "api"

// SetPartition replaces the current network partition. Machines in different groups cannot reach each other. In a
// group, "api" stands for the API server, and "*" for the nodes, external hosts and API server that no group names. The
// name of a node stands for all its cards, and a name such as "n1/eth0" for one.
func (w *World) SetPartition(groups [][]string) error {
	var all []string
	for _, n := range w.nodeOrder {
		all = append(all, n.name)
	}
	for _, x := range w.extOrder {
		all = append(all, x.name)
	}
	if w.externals[apiServer] == nil {
		all = append(all, apiServer)
	}
	p := &partition{groups: w.separateNets.PortGroups(groups, all)}
	var machines [][]string // the API server has no port on the fabric, except after AddAPIServer
	for _, g := range p.groups {
		machines = append(machines, slices.DeleteFunc(slices.Clone(g), func(m string) bool {
			return m == apiServer && w.externals[m] == nil
		}))
	}
	if err := w.fabric.Partition(machines); err != nil {
		return err
	}
	w.partition = p
	w.networkChanged()
	return nil
}

// Heal ends the partition.
func (w *World) Heal() {
	w.partition = nil
	w.fabric.Heal()
	w.networkChanged()
}

// networkChanged is called when a machine is cut off or reconnected. It updates the agents' gossip membership, and
// suspends or resumes their watches. It also tries again to start the agents that are waiting for the API server.
func (w *World) networkChanged() {
	w.unsettleGossip()
	w.lastNetworkChange = w.queue.Now()
	w.members.Changed()
	w.checkRouters()
	for _, n := range w.nodeOrder {
		if n.awaitsAPI {
			w.startAgent(n)
		}
		if n.agent == nil || n.agent.dead {
			continue
		}
		for _, s := range n.agent.streams() {
			if w.apiReachable(n.name) {
				s.Resume(false)
			} else {
				s.Suspend()
			}
		}
		n.agent.reportWatches()
	}
	w.pump()
}

func (p *partition) groupOf(name string) int {
	return slices.IndexFunc(p.groups, func(g []string) bool { return slices.Contains(g, name) })
}

// reachable reports whether no network partition separates the switch ports a and b. The port of a machine's first card
// has the machine's name. Either name may be that of the API server. It does not check that the machines are on.
// A node whose link is down reaches nothing by that link.
func (w *World) reachable(a, b string) bool {
	if len(w.lostLinksByNode) > 0 && (w.lacksLink(a, b) || w.lacksLink(b, a)) {
		return false
	}
	if w.partition == nil {
		return true
	}
	ga := w.partition.groupOf(a)
	gb := w.partition.groupOf(b)
	return ga < 0 || gb < 0 || ga == gb
}

func (w *World) apiReachable(node string) bool { return w.reachable(node, apiServer) }

// SetLoss drops the given percentage of the frames between two machines, in both directions.
func (w *World) SetLoss(a, b string, percent int) error {
	return w.separateNets.EachPortPair(a, b, func(a, b string) error { return w.fabric.Loss(a, b, percent) })
}

// onFrame is called for every frame that a machine sends on the simulated Ethernet network. It updates the Result of
// the probe that is being sent, and calls World.OnFrame.
func (w *World) onFrame(port string, p *packet.Packet) {
	from := w.machineAt(port)
	if p.Trace != 0 && p.IsIP() {
		w.traffic.onTransmit(from, p)
	}
	if w.OnFrame != nil {
		w.OnFrame(from, p)
	}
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

// inNetwork reports whether the given address is in a VLAN network from AddNetwork. All machines have routes to these
// networks.
func (w *World) inNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(slices.Sorted(maps.Keys(w.nets)),
		func(name string) bool { return w.nets[name].cidr.Contains(a) })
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

func ipCommand(a netip.Addr) string {
	if a.Is6() {
		return "ip -6"
	}
	return "ip"
}

// addRoutes gives namespace ns routes to all VLAN networks, to the networks in Options.OnLink, and to the node subnets
// in which ns has no address.
func (w *World) addRoutes(ns *host.Netns) {
	for _, name := range slices.Sorted(maps.Keys(w.nets)) {
		w.addRouteTo(ns, w.nets[name], Uplink)
	}
	w.addOnLinkRoutes(ns)
}

// addOnLinkRoutes gives namespace ns on-link routes to the networks in Options.OnLink, and to the node subnets in which
// ns has no address.
func (w *World) addOnLinkRoutes(ns *host.Netns) {
	for _, p := range w.opts.OnLink {
		if _, err := ns.Exec(ipCommand(p.Addr()) + " route replace " + p.String() + " dev " + Uplink); err != nil {
			w.reportProblem("onLink: " + err.Error())
		}
	}
	w.addSubnetRoutes(ns)
}

// updateSubnetRoutes gives the powered-on nodes, and the external hosts on their link, a route to every node subnet. It
// is called when a node may have moved to a new subnet.
func (w *World) updateSubnetRoutes() {
	for _, n := range w.nodeOrder {
		if n.up && w.addSubnetRoutes(n.ns) {
			n.ByHand()
		}
	}
	for _, x := range w.extOrder {
		if x.net == "" {
			w.addSubnetRoutes(x.ns)
		}
	}
	w.routePods()
}

// addSubnetRoutes gives namespace ns an on-link route to each node subnet in which ns has no address. That works
// because all node subnets share one link. It reports whether there was any such subnet.
func (w *World) addSubnetRoutes(ns *host.Netns) (others bool) {
	for _, n := range w.nodeOrder {
		for _, a := range n.addresses() {
			subnet := Subnet(a)
			if slices.ContainsFunc(ns.Addresses(), func(p netip.Prefix) bool { return subnet.Contains(p.Addr()) }) {
				continue
			}
			if _, err := ns.Exec(ipCommand(a) + " route replace " + subnet.String() + " dev " + Uplink); err != nil {
				w.reportProblem(n.name + ": " + err.Error())
			}
			others = true
		}
	}
	return others
}
