package pipeline

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

var linkLocal6 = netip.MustParsePrefix("fe80::/10")

// Sandbox adds the spoof guard and forwarding flows for one interface of a Pod. For each of the Pod's addresses that is
// outside the node's Pod CIDRs, it also adds the host objects of PodAddress.
//
// isChained means that another CNI plugin created the Pod's routes. The Pod then sends everything to a next hop other
// than the gateway, and may still have cached that next hop's MAC address (see StandIn). isPooled means that the
// addresses come from IPPools, so all nodes have a route to them, even outside the Pod CIDRs.
func (n *Node) Sandbox(l *List, unit string, ofport uint32, mac of.MAC, ips []netip.Prefix, isChained, isPooled bool) {
	c := Cookie(CookieSandbox, unit)
	flow(l, c, TableL2Forwarding, 200, terms(of.EthDst.IsMAC(mac)), regOut.Set(uint64(ofport)), regToPort.Set(1),
		of.Goto(TableCommit))
	for _, p := range ips {
		a := p.Addr()
		v6 := a.Is6()
		ip := of.IPFamily(v6)
		in := of.InPortIs(ofport)
		if v6 {
			n.addNDGuardFlows(l, c, in, mac, a)
		} else {
			flow(l, c, TableARPGuard, 200, terms(of.ARP, in, of.EthSrc.IsMAC(mac), of.ARPSPA.IsAddr(a),
				of.ARPSHA.IsMAC(mac)), of.Goto(TableNeighbours))
		}
		n.addNeighbourFlows(l, c, ofport, mac, a)
		enter := []of.Action{regSource.Set(fromPod), regFromLocal.Set(1)}
		if isChained {
			enter = append(enter, of.EthDst.SetMAC(n.GWMAC))
		}
		if isChained || n.Cfg.StandsAlone(p) {
			enter = append(enter, regRouted.Set(1)) // the Pod's packets are addressed to the gateway's MAC address
		}
		reached := terms(ip, regRouted.Is(1), of.DstAddr(a))
		if !n.Cfg.IsPodAddress(a) {
			reached = terms(ip, of.DstAddr(a)) // packets for the Pod also have the gateway's MAC address
			n.PodAddress(l, a)
			n.noShortcutFor(l, c, ip, of.DstAddr(a))
			if !isPooled {
				n.snatUnroutablePod(l, c, a)
			}
		} else {
			// Local senders may still have cached the MAC address of the previous Pod with this address.
			flow(l, c, TableL3Forwarding, 200, terms(ip, regRouted.Is(0), of.DstAddr(a)), of.EthDst.SetMAC(mac),
				of.Goto(TableL2Forwarding))
		}
		flow(l, c, TableClassifier, 190, terms(ip, in, of.EthSrc.IsMAC(mac), of.SrcAddr(a)),
			append(enter, of.Goto(TableUnSNAT))...)
		flow(l, c, TableL3Forwarding, 200, reached, of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(mac),
			of.Goto(TableDecTTL))
		// A Pod that reaches itself through a Service must see a source other than its own address.
		flow(l, c, TableSNATMark, 190, terms(ip, of.CTStateText("+new+trk"), of.SrcAddr(a), of.DstAddr(a)),
			n.track(v6, TableSNAT, ctSNAT.Set(1), ctHairpin.Set(1)))
		// So must a Pod that connects to its own host port, because with policies the host does not masquerade it.
		if n.Cfg.HasPolicies() {
			flow(l, c, TableL3Forwarding, 205, terms(ip, regSource.Is(fromGateway), of.SrcAddr(a), of.DstAddr(a)),
				of.EthDst.SetMAC(mac), of.Goto(TableDecTTL))
		}
		// If that Service's endpoint was another Service, the packet comes from the host, so it is not a hairpin.
		flow(l, c, TableSNATMark, 195, terms(ip, of.CTStateText("+new+trk"), regSource.Is(fromGateway), of.SrcAddr(a),
			of.DstAddr(a)),
			n.track(v6, TableSNAT, ctSNAT.Set(1)))
	}
}

// LeavingPod adds the flow that drops the packets for a local Pod's IPPool address a while its sandbox is being
// removed. The flows of Sandbox go before the host's route does. The host would meanwhile track a connection that it
// does not masquerade, and later send its packets to the default router with the client's address.
func (*Node) LeavingPod(l *List, unit string, a netip.Addr) {
	flow(l, Cookie(CookieNode, unit), TableL3Forwarding, 199, terms(of.IPFamily(a.Is6()), of.DstAddr(a)))
}

// ICMPv6 types of neighbour discovery.
const (
	solicitation  = 135
	advertisement = 136
)

// matchND matches a neighbour discovery message of the given type. It includes the ICMP code, which is a prerequisite
// of nd_target. Open vSwitch accepts a flow without it, but version 3.1 then omits the target from the kernel's
// megaflow, which would match the packets for every other target too.
func matchND(icmpType uint64, more ...of.Term) []of.Term {
	return append(terms(of.ICMP6, of.ICMPv6Type.Is(icmpType), of.ICMPv6Code.Is(0)), more...)
}

// addNeighbourFlows adds the flows that send ARP packets or neighbour solicitations for the given address only to the
// given OpenFlow port, instead of flooding them. On a node with 100 Pods, flooding one request stalls Open vSwitch for
// about 20 ms, and every starting Pod sends several.
func (n *Node) addNeighbourFlows(l *List, c uint64, ofport uint32, mac of.MAC, a netip.Addr) {
	if a.Is4() {
		flow(l, c, TableNeighbours, 200, terms(of.ARP, of.ARPTPA.IsAddr(a)), of.Output(ofport))
		return
	}
	flow(l, c, TableNeighbours, 200, matchND(solicitation, of.NDTarget.IsAddr(a)), of.Output(ofport))
	// Advertisements, and unicast solicitations that probe a link-local address.
	flow(l, c, TableNeighbours, 190, terms(of.ICMP6, of.EthDst.IsMAC(mac)), of.Output(ofport))
}

// addNDGuardFlows adds the flows that let a Pod send neighbour discovery messages only for the given address, which is
// its own, and for link-local addresses. Solicitations may also come from the unspecified address, for duplicate
// address detection.
func (n *Node) addNDGuardFlows(l *List, c uint64, in of.Term, mac of.MAC, a netip.Addr) {
	src := of.EthSrc.IsMAC(mac)
	for _, p := range []netip.Prefix{hostPrefix(a), linkLocal6, netip.PrefixFrom(netip.IPv6Unspecified(), 128)} {
		flow(l, c, TableNDGuard, 210, matchND(solicitation, in, src, of.Src(p)), of.Goto(TableNeighbours))
	}
	for _, p := range []netip.Prefix{hostPrefix(a), linkLocal6} {
		flow(l, c, TableNDGuard, 210, matchND(advertisement, in, src, of.NDTarget.IsPrefix(p)),
			of.Goto(TableNeighbours))
	}
}

// StandIn makes the gateway answer a Pod's ARP requests and neighbour solicitations for addresses that are not on this
// node. It is for a Pod whose routes have other next hops than the gateway, for example because another CNI plugin
// created them. The node then forwards the Pod's packets by its own routes.
//
// For IPv4, flows answer ARP for any such address. For IPv6, the host answers by proxy entries, and only for the given
// next hops.
func (n *Node) StandIn(l *List, unit string, ofport uint32, mac of.MAC, ips []netip.Prefix, hops []netip.Addr) {
	c := Cookie(CookieSandbox, unit)
	in := of.InPortIs(ofport)
	for _, p := range ips {
		if a := p.Addr(); a.Is4() {
			flow(l, c, TableNeighbours, 180, terms(of.ARP, in, of.ARPOp.Is(1)),
				of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(mac), of.ARPOp.Set(2),
				of.Move(of.ARPTPA.All(), of.ARPSPA.All()), of.ARPTPA.SetAddr(a), of.ARPTHA.SetMAC(mac),
				of.ARPSHA.SetMAC(n.GWMAC), of.OutputInPort())
		}
	}
	for _, hop := range hops {
		if hop.Is4() {
			continue
		}
		flow(l, c, TableNeighbours, 180, matchND(solicitation, in, of.NDTarget.IsAddr(hop)),
			of.EthDst.SetMAC(n.GWMAC), of.Output(n.GW)) // the host answers at once if the frame has its MAC address
		proxy, err := host.NewNeighbour(host.Neighbour{IP: hop, Link: n.Cfg.ToHost.Name, Proxy: true})
		Add(l, proxy, err)
		sysctl(l, "net.ipv6.conf."+n.Cfg.ToHost.Name+".proxy_ndp", "1")
	}
}

// PeerFlows adds the flows that forward packets to the Pod network cidr of another node. The parameter peer is that
// node's transport address. The packets go through the tunnel if that node needs one, and otherwise to the host.
func (n *Node) PeerFlows(l *List, unit string, cidr netip.Prefix, peer netip.Addr) {
	c := Cookie(CookieNode, unit)
	ip := of.IPFamily(cidr.Addr().Is6())
	if n.Cfg.NeedsTunnel(peer) {
		flow(l, c, TableL3Forwarding, 200, terms(ip, of.Dst(cidr)), append(n.toTunnel(peer), of.Goto(TableDecTTL))...)
		n.addDSRPeerFlow(l, c, cidr, peer)
		n.addViaHostFlow(l, c, cidr)
		return
	}
	if n.Cfg.TrafficMode == config.Hybrid { // see repliesByTunnel
		flow(l, c, TableL3Forwarding, 202,
			terms(ip, of.Dst(cidr), of.CTStateText("+rpl+trk"), ctSource.Is(fromTunnel), regSource.Is(fromGateway)),
			append(n.toTunnel(peer), of.Goto(TableDecTTL))...)
	}
	flow(l, c, TableL3Forwarding, 200, terms(ip, of.Dst(cidr)), of.EthDst.SetMAC(n.GWMAC), regDest.Set(toGateway),
		of.Goto(TableDecTTL))
}

// PeerAddress adds the flow that exempts the traffic of local Pods from Egresses if it goes to the given address of
// another node.
func (n *Node) PeerAddress(l *List, unit string, a netip.Addr) {
	flow(l, Cookie(CookieNode, unit), TableEgressMark, 210,
		terms(of.IPFamily(a.Is6()), regSource.Is(fromPod), of.DstAddr(a)),
		regDest.Set(toGateway), of.Goto(TableL2Forwarding))
}

// toTunnel returns the actions that prepare a packet to be tunnelled to the address peer. They do not output the
// packet.
func (n *Node) toTunnel(peer netip.Addr) []of.Action {
	return []of.Action{of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(VirtualMAC), tunDst(peer).SetAddr(peer),
		regDest.Set(toTunnel)}
}

// tunDst returns the tunnel destination field for the IP family of peer.
func tunDst(peer netip.Addr) of.Field {
	if peer.Is6() {
		return of.TunIPv6Dst
	}
	return of.TunDst
}

// snatUnroutablePod adds the flows that SNAT the connections from the given Pod address into the tunnel, so that their
// source is the gateway's address. Use it if other nodes have no route to that Pod address. The Pod can then still
// reach the Pods of other nodes, and use an Egress IP on another node. The SNAT also applies to an open connection that
// only starts to use the tunnel when the Pod gets such an Egress.
func (n *Node) snatUnroutablePod(l *List, c uint64, a netip.Addr) {
	v6 := a.Is6()
	tunnelled := func(state string) []of.Term {
		return terms(of.IPFamily(v6), of.CTStateText(state), of.SrcAddr(a), regDest.Is(toTunnel))
	}
	gw, _ := n.Cfg.Gateway(v6)
	// Only conntrack knows whether a reply is for the Pod or for the host.
	n.noShortcutFor(l, c, of.IPFamily(v6), of.DstAddr(gw))
	flow(l, c, TableSNATMark, 185, tunnelled("+new+trk"), n.track(v6, TableSNAT, ctSNAT.Set(1)))
	flow(l, c, TableSNAT, 195, tunnelled("-rpl+trk"), of.CT{
		Commit: true, Zone: zoneSNAT(v6), Table: of.ToTable(TableL2Forwarding), NAT: n.asGateway(v6),
		Exec: []of.Action{ctService.Set(1), ctSNAT.Set(1)},
	})
}
