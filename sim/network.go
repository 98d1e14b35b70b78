package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	datahost "towtank/datapath/host"
	"towtank/sim/fabric"
	"towtank/sim/host"
	"towtank/sim/packet"
)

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
func (w *World) VLANsOf(a netip.Addr) (vlans []int) {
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

// inNetwork reports whether the given address is in a VLAN network from AddNetwork. All machines have routes to these
// networks.
func (w *World) inNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(slices.Sorted(maps.Keys(w.nets)),
		func(name string) bool { return w.nets[name].cidr.Contains(a) })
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
