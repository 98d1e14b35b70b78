package pipeline

import (
	"net/netip"

	"towtank/agent/config"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

var linkLocal6 = netip.MustParsePrefix("fe80::/10")

// Sandbox adds the flows of one interface of a container: what it may send, and how it is reached. Routed: it sends
// everything to a next hop that is not the gateway, and may still know that one's MAC address, see StandIn. Known:
// all nodes have a way to it, whatever its address.
func (n *Node) Sandbox(l *List, unit string, ofport uint32, mac of.MAC, ips []netip.Prefix, routed, known bool) {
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
		if routed {
			enter = append(enter, of.EthDst.SetMAC(n.GWMAC))
		}
		if routed || n.Cfg.StandsAlone(p) {
			enter = append(enter, regRouted.Set(1)) // what the Pod sends has the gateway's MAC address
		}
		reached := terms(ip, regRouted.Is(1), of.DstAddr(a))
		if !n.Cfg.IsPodAddress(a) {
			reached = terms(ip, of.DstAddr(a)) // and so has what others send it
			n.PodAddress(l, a)
			n.noShortcutFor(l, c, ip, of.DstAddr(a))
			if !known {
				n.snatUnroutablePod(l, c, a)
			}
		} else {
			// Others of the node may still know the MAC address of the Pod that had the address before.
			flow(l, c, TableL3Forwarding, 200, terms(ip, regRouted.Is(0), of.DstAddr(a)), of.EthDst.SetMAC(mac),
				of.Goto(TableL2Forwarding))
		}
		flow(l, c, TableClassifier, 190, terms(ip, in, of.EthSrc.IsMAC(mac), of.SrcAddr(a)),
			append(enter, of.Goto(TableUnSNAT))...)
		flow(l, c, TableL3Forwarding, 200, reached, of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(mac),
			of.Goto(TableDecTTL))
		// A Pod that reaches itself through a Service must see another source than itself.
		flow(l, c, TableSNATMark, 190, terms(ip, of.CTStateText("+new+trk"), of.SrcAddr(a), of.DstAddr(a)),
			n.track(v6, TableSNAT, ctSNAT.Set(1), ctHairpin.Set(1)))
		if n.Cfg.HasPolicies() { // so must a Pod that dials its own host port, which clientRules leaves unmasqueraded
			flow(l, c, TableL3Forwarding, 205, terms(ip, regSource.Is(fromGateway), of.SrcAddr(a), of.DstAddr(a)),
				of.EthDst.SetMAC(mac), of.Goto(TableDecTTL))
		}
		// If an endpoint of that Service was another Service, it comes from the host, and does not go back there.
		flow(l, c, TableSNATMark, 195, terms(ip, of.CTStateText("+new+trk"), regSource.Is(fromGateway), of.SrcAddr(a),
			of.DstAddr(a)),
			n.track(v6, TableSNAT, ctSNAT.Set(1)))
	}
}

// ICMPv6 types of neighbour discovery.
const (
	solicitation  = 135
	advertisement = 136
)

// matchND matches a message of neighbour discovery. Its code is a prerequisite of nd_target. Open vSwitch accepts a
// flow without it, but 3.1 then leaves the target out of the kernel's megaflow, which takes every other target's
// packets, too.
func matchND(icmpType uint64, more ...of.Term) []of.Term {
	return append(terms(of.ICMP6, of.ICMPv6Type.Is(icmpType), of.ICMPv6Code.Is(0)), more...)
}

// addNeighbourFlows has questions for an address go to whom it belongs to, and nobody else. On a node with 100 Pods, a question
// to everybody keeps Open vSwitch from forwarding for some 20 ms, and every Pod that starts has some.
func (n *Node) addNeighbourFlows(l *List, c uint64, ofport uint32, mac of.MAC, a netip.Addr) {
	if a.Is4() {
		flow(l, c, TableNeighbours, 200, terms(of.ARP, of.ARPTPA.IsAddr(a)), of.Output(ofport))
		return
	}
	flow(l, c, TableNeighbours, 200, matchND(solicitation, of.NDTarget.IsAddr(a)), of.Output(ofport))
	// Answers, and questions whether a link-local address is still there.
	flow(l, c, TableNeighbours, 190, terms(of.ICMP6, of.EthDst.IsMAC(mac)), of.Output(ofport))
}

// addNDGuardFlows lets neighbour discovery pass in the Pod's own name: from its address, from a link-local
// one, and from none while it checks for duplicates.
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

// StandIn has the gateway answer for whom a container asks that is not on this node: somebody else made its routes. The
// node then forwards by its own ones. IPv4 is answered here. For IPv6 the host answers, for the next hops that it is
// told.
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
			of.EthDst.SetMAC(n.GWMAC), of.Output(n.GW)) // it answers its own MAC address at once
		proxy, err := host.NewNeighbour(host.Neighbour{IP: hop, Link: n.Cfg.ToHost.Name, Proxy: true})
		Add(l, proxy, err)
		sysctl(l, "net.ipv6.conf."+n.Cfg.ToHost.Name+".proxy_ndp", "1")
	}
}

// PeerFlows adds the flows towards the Pods of another node, and those that keep Egress from traffic
// to the node itself.
func (n *Node) PeerFlows(l *List, unit string, cidr netip.Prefix, peer netip.Addr) {
	c := Cookie(CookieNode, unit)
	ip := of.IPFamily(cidr.Addr().Is6())
	if n.Cfg.NeedsTunnel(peer) {
		flow(l, c, TableL3Forwarding, 200, terms(ip, of.Dst(cidr)), append(n.toTunnel(peer), of.Goto(TableDecTTL))...)
		n.addDSRPeerFlow(l, c, cidr, peer)
		n.addViaHostFlow(l, c, cidr)
		return
	}
	if n.Cfg.Traffic == config.Hybrid { // see repliesByTunnel
		flow(l, c, TableL3Forwarding, 202,
			terms(ip, of.Dst(cidr), of.CTStateText("+rpl+trk"), ctSource.Is(fromTunnel), regSource.Is(fromGateway)),
			append(n.toTunnel(peer), of.Goto(TableDecTTL))...)
	}
	flow(l, c, TableL3Forwarding, 200, terms(ip, of.Dst(cidr)), of.EthDst.SetMAC(n.GWMAC), regDest.Set(toGateway),
		of.Goto(TableDecTTL))
}

// PeerAddress adds the flow that keeps Egress from traffic to an address of another node.
func (n *Node) PeerAddress(l *List, unit string, a netip.Addr) {
	flow(l, Cookie(CookieNode, unit), TableEgressMark, 210,
		terms(of.IPFamily(a.Is6()), regSource.Is(fromPod), of.DstAddr(a)),
		regDest.Set(toGateway), of.Goto(TableL2Forwarding))
}

// toTunnel returns the actions that send a packet to a peer.
func (n *Node) toTunnel(peer netip.Addr) []of.Action {
	return []of.Action{of.EthSrc.SetMAC(n.GWMAC), of.EthDst.SetMAC(VirtualMAC), tunDst(peer).SetAddr(peer),
		regDest.Set(toTunnel)}
}

// tunDst is the field with the other end of a tunnel, which is of the family of its address.
func tunDst(peer netip.Addr) of.Field {
	if peer.Is6() {
		return of.TunIPv6Dst
	}
	return of.TunDst
}

// snatUnroutablePod has a Pod with an address that other nodes do not know reach their Pods, and leave with their Egress IPs,
// by the gateway's address. That includes connections that began before the Pod had such an Egress.
func (n *Node) snatUnroutablePod(l *List, c uint64, a netip.Addr) {
	v6 := a.Is6()
	toTunnelIn := func(state string) []of.Term {
		return terms(of.IPFamily(v6), of.CTStateText(state), of.SrcAddr(a), regDest.Is(toTunnel))
	}
	gw, _ := n.Cfg.Gateway(v6)
	n.noShortcutFor(l, c, of.IPFamily(v6), of.DstAddr(gw)) // only conntrack knows whether a reply is for the Pod or the host
	flow(l, c, TableSNATMark, 185, toTunnelIn("+new+trk"), n.track(v6, TableSNAT, ctSNAT.Set(1)))
	flow(l, c, TableSNAT, 195, toTunnelIn("-rpl+trk"), of.CT{
		Commit: true, Zone: zoneSNAT(v6), Table: of.ToTable(TableL2Forwarding), NAT: n.asGateway(v6),
		Exec: []of.Action{ctService.Set(1), ctSNAT.Set(1)},
	})
}
