package sim

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	datahost "towtank/datapath/host"
	"towtank/sim/fabric"
	"towtank/sim/host"
)

// This file builds the router that the subnetInfo of a pool names. It has no address in the nodes' subnet, so it works
// with any addresses of the nodes. It stands for the rest of the user's network, and therefore reaches every external
// host, which it finds by ARP or neighbour discovery on the nodes' link.
//
//	──┬────────┬─────────┬──  the nodes' link
//	 n1      router     ext
//	──┴────────┴──            the VLAN, if there is one; the router has the same address on both

// gatewayVLANLink is the name of the router's link on its VLAN.
const gatewayVLANLink = "vlan"

// AddGateway adds a subnet on the nodes' uplinks, and a router with the given address and prefix length. A vlan of 0
// means that the subnet is untagged.
func (w *World) AddGateway(name string, address netip.Prefix, vlan int) error {
	if w.nets[name] != nil {
		return fmt.Errorf("network %s exists", name)
	}
	gateway := address.Addr()
	ns := host.New(host.Config{Name: name, Now: w.queue.Now, Queue: w.packets})
	err := w.fabric.Attach(name, 0, ns, fabric.NativeLink)
	if vlan == 0 {
		err = errors.Join(err, ns.AddAddress(fabric.NativeLink, address))
	} else {
		err = errors.Join(err,
			w.fabric.Attach(name+fabric.VLANPort, uint16(vlan), ns, gatewayVLANLink),
			ns.AddAddress(gatewayVLANLink, address),
			ns.AddAddress(fabric.NativeLink, netip.PrefixFrom(gateway, gateway.BitLen())))
	}
	err = errors.Join(err,
		ns.AddRoute(datahost.Route{Dst: netip.PrefixFrom(gateway, 0).Masked(), Dev: fabric.NativeLink}),
		ns.SetSysctl("net.ipv4.ip_forward", "1"),
		ns.SetSysctl("net.ipv6.conf.all.forwarding", "1"))
	if err != nil {
		return fmt.Errorf("network %s: %w", name, err)
	}
	w.nets[name] = &network{
		name: name, cidr: address.Masked(), vlan: uint16(vlan), router: gateway, ns: ns, isOnUplinks: true,
	}
	for _, x := range w.extOrder {
		w.joinGatewayVLAN(x, w.nets[name])
	}
	w.routeToNetwork(w.nets[name])
	return nil
}

// joinGatewayVLAN gives an external host on the nodes' link a second link on the VLAN of a network from AddGateway, if
// it has addresses in that network. Nodes look for such an address on the VLAN, and not behind the router.
func (w *World) joinGatewayVLAN(x *External, nw *network) {
	inside := slices.DeleteFunc(slices.Clone(x.addrs), func(a netip.Addr) bool { return !nw.cidr.Contains(a) })
	if !nw.isOnUplinks || nw.vlan == 0 || x.net != "" || len(inside) == 0 {
		return
	}
	link := fmt.Sprint(gatewayVLANLink, len(x.ns.Links()))
	err := w.fabric.Attach(x.name+"/"+link, nw.vlan, x.ns, link)
	for _, a := range inside {
		err = errors.Join(err, x.ns.AddAddress(link, netip.PrefixFrom(a, nw.cidr.Bits())))
	}
	if err != nil {
		w.reportProblem(x.name + ": " + err.Error())
	}
}

// addRouteToGateway is addRouteTo for a network from AddGateway.
func (w *World) addRouteToGateway(ns *host.Netns, nw *network, dev string) {
	hasFamily := false
	for _, a := range ns.Addresses() {
		if nw.cidr.Contains(a.Addr()) {
			return // The machine is in the network itself.
		}
		hasFamily = hasFamily || (a.Addr().Is6() == nw.router.Is6() && a.Addr().IsGlobalUnicast())
	}
	if !hasFamily {
		return
	}
	route := fmt.Sprintf("%s route replace %s dev %s", ipCommand(nw.router), nw.cidr, dev)
	if nw.vlan != 0 {
		route += fmt.Sprintf(" via %s onlink", nw.router)
	}
	if _, err := ns.Exec(route); err != nil {
		w.reportProblem(nw.name + ": " + err.Error())
	}
}
