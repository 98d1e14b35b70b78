package pipeline

import (
	"net/netip"

	"towtank/agent/config"
	of "towtank/datapath/openflow"
)

// flow builds one flow and adds it to the list.
func flow(l *List, cookie uint64, table uint8, priority uint16, match []of.Term, actions ...of.Action) {
	f, err := of.NewFlow(table, priority, cookie).Match(match...).Actions(actions...).Build()
	Add(l, f, err)
}

func terms(t ...of.Term) []of.Term { return t }

// track returns the ct action that commits a connection in the main conntrack zone, and continues in nextTable. The
// parameter marks has actions that set bits of the connection's ct_mark. The commit runs them, and also records in
// ct_mark where the packet entered the bridge (regSource).
//
// Unless n.KeepsPorts is set, the connection gets another source port if its replies would have the same addresses and
// ports as those of an existing connection. That can happen if a client connects to an endpoint both directly and
// through a Service.
func (n *Node) track(v6 bool, nextTable uint8, marks ...of.Action) of.CT {
	exec := append(marks, of.Move(regSource, ctSource))
	ct := of.CT{Commit: true, Zone: zoneMain(v6), Table: of.ToTable(nextTable), Exec: exec}
	if !n.KeepsPorts {
		ct.NAT = of.FreePort()
	}
	return ct
}

// asGateway returns the NAT specification that SNATs a connection to the address of the node's gateway port.
//
// If n.KeepsPorts is set, the new source port is between 1024 and 32767. The reason is that the node's own connections
// come from the gateway's address too, and on such a datapath they keep the ephemeral port that Linux gave them. If a
// SNATed connection took the same port to the same destination, both connections would fail.
func (n *Node) asGateway(v6 bool) *of.NAT {
	gw, _ := n.Cfg.Gateway(v6)
	nat := of.SNAT(gw)
	if n.KeepsPorts {
		nat.Port, nat.MaxPort = 1024, 32767 // Linux gives clients higher ports (net.ipv4.ip_local_port_range)
	}
	return nat
}

// fromHost returns the actions that record that a packet has entered by the gateway port, followed by the given
// actions.
//
// On the kernel datapath, the actions also clear the packet mark that selects an Egress IP, which replies still carry.
// A tunnel packet inherits the mark, so the host would otherwise route it into the VLAN of the Egress IP.
func (n *Node) fromHost(then ...of.Action) []of.Action {
	a := []of.Action{regSource.Set(fromGateway)}
	if !n.MarkInMAC {
		a = append(a, of.PktMark.Range(0, markBits-1).Set(0))
	}
	return append(a, then...)
}

// addRefuseFlows adds the flows and meters that send a packet to the agent if its Service has no endpoint. The agent
// then refuses the connection.
//
// Each meter allows 1,000 packets a second. Pods share meters by the lowest bits of their addresses, which are
// allocated in sequence, so a Pod that exceeds the limit affects few others. A meter for each Pod would add one more
// write to the start of a Pod.
func (n *Node) addRefuseFlows(l *List, c uint64) {
	packetIn := func(id uint32) of.Action {
		m, err := of.NewMeter(of.Meter{ID: id, PktPS: true, Burst: true, Rate: 1000, BurstSize: 2000})
		Add(l, m, err)
		return of.Controller{Userdata: []byte{UserdataRefuse}, MeterID: id}
	}
	flow(l, c, TableEndpointDNAT, 210, terms(regNoEndpoint.Is(1)), packetIn(MeterRefuse))
	for i := range uint32(metersForPods) {
		send := packetIn(meterPods + i)
		for _, v6 := range n.Cfg.Families() {
			src := of.IPSrc
			if v6 {
				src = of.IPv6Src
			}
			flow(l, c, TableEndpointDNAT, 215, terms(of.IPFamily(v6), regNoEndpoint.Is(1), regSource.Is(fromPod),
				src.IsMasked(of.Num(uint64(i)), of.Num(metersForPods-1))), send)
		}
	}
}

// nodeOnlyPorts returns the matches for the tunnel, WireGuard and gossip ports, which Pods must not reach at any
// address of a node. A Pod could forge any source address inside a tunnel packet. It could also flood the gossip port
// until the agents lose contact, so that two nodes hold one Egress IP.
func (n *Node) nodeOnlyPorts(v6 bool) (list [][]of.Term) {
	if n.Cfg.HasTunnel() {
		list = append(list, terms(of.L4(v6, of.ProtoUDP), of.UDPDst.Is(uint64(n.Cfg.TunnelPort()))))
	}
	if n.Cfg.Encrypts() {
		list = append(list, terms(of.L4(v6, of.ProtoUDP), of.UDPDst.Is(config.WireGuardPort)))
	}
	if port := n.Cfg.GossipPort; port != 0 {
		for _, proto := range []uint8{of.ProtoTCP, of.ProtoUDP} {
			list = append(list, terms(of.L4(v6, proto), of.DstPort(proto, port)))
		}
	}
	return list
}

// Static adds the flows and meters that belong to the node as a whole instead of to one Pod, Service or Egress. It adds
// nothing until the OpenFlow port numbers of the gateway and the tunnel are known (see Node.Ready).
func (n *Node) Static(l *List) {
	if !n.Ready() {
		return
	}
	c := Cookie(CookieHost, "host")
	n.addRefuseFlows(l, c)
	n.addDeniedMeter(l)
	if n.TUN != 0 {
		flow(l, c, TableClassifier, 200, terms(of.InPortIs(n.TUN)),
			withEncryptionMark(n.Cfg, 0, regSource.Set(fromTunnel), regRouted.Set(1), of.Goto(TableUnSNAT))...)
		n.dropUnencrypted(l, c)
		flow(l, c, TableL2Forwarding, 200, terms(of.EthDst.IsMAC(VirtualMAC)),
			withEncryptionMark(n.Cfg, 1, regOut.Set(uint64(n.TUN)), regToPort.Set(1), of.Goto(TableCommit))...)
	}
	flow(l, c, TableClassifier, 200, terms(of.InPortIs(n.GW)), n.fromHost(of.Goto(TableUnSNAT))...)
	// Every packet to the gateway gets VirtualMAC as its source, unless the source already carries a mark.
	flow(l, c, TableL2Forwarding, 210, terms(regMarkInMAC.Is(1), of.EthDst.IsMAC(n.GWMAC)),
		regOut.Set(uint64(n.GW)), regToPort.Set(1), of.Goto(TableCommit))
	flow(l, c, TableL2Forwarding, 200, terms(of.EthDst.IsMAC(n.GWMAC)),
		of.EthSrc.SetMAC(VirtualMAC), regOut.Set(uint64(n.GW)), regToPort.Set(1), of.Goto(TableCommit))
	flow(l, c, TableUnSNAT, 0, nil, of.Goto(TableZone))
	flow(l, c, TableState, 0, nil, of.Goto(TablePreRouting))
	flow(l, c, TableServiceLB, 1, terms(regLB.Is(lbSelected)), of.Goto(TableEndpointDNAT))
	flow(l, c, TableServiceLB, 0, nil, of.Goto(TableL3Forwarding))
	// The learned endpoint is gone, so pick another one.
	flow(l, c, TableEndpointDNAT, 190, terms(regLB.Is(lbSelected)), regLB.Set(lbSelect), of.Resubmit(TableServiceLB))
	flow(l, c, TableL3Forwarding, 0, nil, regDest.Set(toGateway), of.Goto(TableL2Forwarding))
	flow(l, c, TableEgressMark, 0, nil, regDest.Set(toGateway), of.Goto(TableL2Forwarding))
	flow(l, c, TableEgressQoS, 0, nil, of.Goto(TableL2Forwarding))
	flow(l, c, TableSNATMark, 0, nil, of.Goto(TableSNAT))
	flow(l, c, TableSNAT, 0, nil, of.Goto(TableL2Forwarding))
	flow(l, c, TableCommit, 0, nil, of.Goto(TableOutput))
	flow(l, c, TableOutput, 200, terms(regToPort.Is(1)), of.OutputReg(regOut))
	n.addFragmentFlows(l, c)
	if !n.Cfg.HasPolicies() {
		n.Shortcuts(l, c)
	}
	for _, v6 := range n.Cfg.Families() {
		n.addFamilyFlows(l, c, v6)
	}
}

func (n *Node) addFamilyFlows(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	gw, _ := n.Cfg.Gateway(v6)
	var podCIDR netip.Prefix
	for _, p := range n.Cfg.PodCIDRs {
		if p.Addr().Is6() == v6 {
			podCIDR = p
		}
	}
	main := zoneMain(v6)
	snat := zoneSNAT(v6)
	newConn := of.CTStateText("+new+trk")

	flow(l, c, TableRoot, 200, terms(ip), of.Goto(TableClassifier))
	if v6 {
		flow(l, c, TableRoot, 210, terms(of.ICMP6, of.ICMPv6Type.Is(solicitation)), of.Goto(TableNDGuard))
		flow(l, c, TableRoot, 210, terms(of.ICMP6, of.ICMPv6Type.Is(advertisement)), of.Goto(TableNDGuard))
		multicast := netip.MustParsePrefix("ff00::/8")
		flow(l, c, TableRoot, 205, terms(of.IPv6, of.IPv6Dst.IsPrefix(multicast)), of.Goto(TableNDGuard))
		flow(l, c, TableNDGuard, 200, terms(of.IPv6, of.InPortIs(n.GW)), of.Goto(TableNeighbours))
	} else {
		flow(l, c, TableRoot, 200, terms(of.ARP), of.Goto(TableARPGuard))
		gatewayARP := terms(of.ARP, of.InPortIs(n.GW), of.ARPSPA.IsAddr(gw), of.ARPSHA.IsMAC(n.GWMAC))
		flow(l, c, TableARPGuard, 200, gatewayARP, of.Goto(TableNeighbours))
	}
	n.addNeighbourFlows(l, c, n.GW, n.GWMAC, gw)
	// These packets come from the node itself, or from a local Pod whose Service has another Service as its endpoint.
	flow(l, c, TableClassifier, 210, terms(ip, of.InPortIs(n.GW), of.Src(podCIDR)),
		n.fromHost(regFromLocal.Set(1), of.Goto(TableUnSNAT))...)

	// A reply to a SNATed connection passes through the SNAT zone first, and then through the main zone.
	for _, a := range []netip.Addr{ServiceVIP(v6), gw} {
		flow(l, c, TableUnSNAT, 200, terms(ip, of.DstAddr(a)),
			of.CT{Zone: snat, NAT: of.StoredNAT(), Table: of.ToTable(TableZone)})
	}
	flow(l, c, TableZone, 200, terms(ip), of.CT{Zone: main, NAT: of.StoredNAT(), Table: of.ToTable(TableState)})
	flow(l, c, TableState, 200, terms(ip, ctInvalid))
	flow(l, c, TableState, 190, terms(ip, of.CTStateText("-new+trk"), ctService.Is(1)),
		regRouted.Set(1), of.Goto(TableL3Forwarding))
	n.translateLate(l, c, v6)
	flow(l, c, TableState, 180, terms(ip, of.CTStateText("-new+trk")), of.Goto(TableL3Forwarding))

	flow(l, c, TablePreRouting, 199, terms(ip), regLB.Set(lbSelect),
		of.Resubmit(TableNodePortMark), of.Resubmit(TableServiceLB))
	if n.Cfg.ProxyAll {
		for _, vip := range VirtualForms(n.nodePortTarget(v6)) {
			flow(l, c, TableNodePortMark, 200, terms(ip, of.DstAddr(vip)), regNodePort.Set(1))
		}
		// Egress traffic from the tunnel counts as an external client. It goes to the host first, and returns by the
		// gateway.
		flow(l, c, TableNodePortMark, 210, terms(ip, regSource.Is(fromTunnel)))
	}
	for _, cidr := range n.Cfg.ServiceCIDRs {
		if cidr.Addr().Is6() == v6 {
			// Drop packets to addresses of the Service network that no Service has.
			flow(l, c, TableServiceLB, 10, terms(ip, of.Dst(cidr), regLB.Is(lbSelect)))
			flow(l, c, TableEgressMark, 210, terms(ip, regSource.Is(fromPod), of.Dst(cidr)),
				regDest.Set(toGateway), of.Goto(TableL2Forwarding))
		}
	}

	n.addDSRStaticFlows(l, c, v6)
	n.addClientSNATFlows(l, c, v6)

	for _, port := range n.nodeOnlyPorts(v6) {
		// Replies pass, because a masqueraded connection may also have such a port.
		flow(l, c, TableL3Forwarding, 220, append(port, of.DstAddr(gw), of.CTStateText("-rpl+trk")))
		flow(l, c, TableEgressMark, 220, port)
	}
	flow(l, c, TableL3Forwarding, 210, terms(ip, of.DstAddr(gw)),
		of.EthDst.SetMAC(n.GWMAC), regDest.Set(toGateway), of.Goto(TableDecTTL))
	flow(l, c, TableL3Forwarding, 210, terms(ip, of.CTStateText("+rpl+trk"), ctSource.Is(fromGateway)),
		of.EthDst.SetMAC(n.GWMAC), regDest.Set(toGateway), of.Goto(TableDecTTL))
	// Drop packets to addresses of the local Pod CIDR that no Pod has.
	flow(l, c, TableL3Forwarding, 195, terms(ip, of.Dst(podCIDR)))
	flow(l, c, TableL3Forwarding, 190, terms(ip, of.CTStateText("-rpl+trk"), regSource.Is(fromPod)),
		of.Goto(TableEgressMark))
	flow(l, c, TableL3Forwarding, 190, terms(ip, of.CTStateText("-rpl+trk"), regSource.Is(fromTunnel)),
		of.EthDst.SetMAC(n.GWMAC), of.Goto(TableEgressMark))
	flow(l, c, TableL3Forwarding, 180, terms(ip, regSource.Is(fromGateway), regRouted.Is(1), ctService.Is(1)),
		of.EthDst.SetMAC(n.GWMAC), regDest.Set(toGateway), of.Goto(TableDecTTL))

	bypass := append([]netip.Prefix(nil), n.Cfg.ExceptCIDRs...)
	if own, ok := n.Cfg.Transport(v6); ok {
		bypass = append(bypass, hostPrefix(own))
	}
	for _, p := range bypass {
		if p.Addr().Is6() == v6 {
			flow(l, c, TableEgressMark, 210, terms(ip, regSource.Is(fromPod), of.Dst(p)),
				regDest.Set(toGateway), of.Goto(TableL2Forwarding))
		}
	}
	// Traffic from the tunnel leaves with an Egress IP of this node, or not at all. The exceptions above are only for
	// local Pods: a remote Pod's node has already applied its own exceptions, and may know other Nodes.
	flow(l, c, TableEgressMark, 190, terms(ip, regSource.Is(fromTunnel)))

	flow(l, c, TableDecTTL, 210, terms(ip, regSource.Is(fromGateway)), of.Goto(TableSNATMark))
	flow(l, c, TableDecTTL, 200, terms(ip), of.DecTTL(), of.Goto(TableSNATMark))

	flow(l, c, TableSNATMark, 200, terms(ip, newConn, regSource.Is(fromGateway), regDest.Is(toGateway)),
		n.track(v6, TableSNAT, ctSNAT.Set(1), ctHairpin.Set(1)))
	// Every connection from the gateway into the tunnel is tracked in the SNAT zone, even if it already has the
	// gateway's address, so that two connections with the same source port do not share a reply tuple.
	flow(l, c, TableSNATMark, 200, terms(ip, newConn, regSource.Is(fromGateway), regDest.Is(toTunnel)),
		n.track(v6, TableSNAT, ctSNAT.Set(1)))
	n.addSNATFlows(l, c, v6)

	commit := []of.Action{n.track(v6, TableOutput)}
	if !n.MarkInMAC { // TableOutput does not need the result, so the packet is not recirculated
		ct := n.track(v6, TableOutput)
		commit = []of.Action{of.CT{Commit: true, Zone: main, NAT: ct.NAT, Exec: ct.Exec}, of.Goto(TableOutput)}
	}
	flow(l, c, TableCommit, 200, terms(ip, newConn, ctSNAT.Is(0)), commit...)
	flow(l, c, TableOutput, 210, terms(ip, regToPort.Is(1), ctHairpin.Is(1)), of.OutputInPort())
}

// addSNATFlows adds the flows that translate the source of the connections that TableSNATMark has marked.
func (n *Node) addSNATFlows(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	gw, _ := n.Cfg.Gateway(v6)
	snat := zoneSNAT(v6)
	mayBeFirst := mayNeedSNATEntry()
	toL2 := of.ToTable(TableL2Forwarding)
	// The marks are written in the SNAT zone too, because the main zone's marks cannot be read after it.
	hairpin := []of.Action{ctService.Set(1), ctSNAT.Set(1), ctHairpin.Set(1)}
	flow(l, c, TableSNAT, 200, terms(ip, mayBeFirst, regSource.Is(fromGateway), ctHairpin.Is(1)),
		of.CT{Commit: true, Zone: snat, Table: toL2, NAT: of.SNAT(ServiceVIP(v6)), Exec: hairpin})
	flow(l, c, TableSNAT, 200, terms(ip, mayBeFirst, regSource.Is(fromPod), ctHairpin.Is(1)),
		of.CT{Commit: true, Zone: snat, Table: toL2, NAT: of.SNAT(ServiceVIP(v6)), Exec: hairpin})
	flow(l, c, TableSNAT, 190, terms(ip, mayBeFirst, regSource.Is(fromGateway), ctSNAT.Is(1)),
		of.CT{Commit: true, Zone: snat, Table: toL2, NAT: n.asGateway(v6), Exec: hairpin[:2]})
	if n.KeepsPorts { // the node's own connections already have the gateway's address, so SNAT would do nothing
		flow(l, c, TableSNAT, 195, terms(ip, mayBeFirst, regSource.Is(fromGateway), ctSNAT.Is(1), of.SrcAddr(gw)),
			of.CT{Commit: true, Zone: snat, Table: toL2, Exec: hairpin[:2]})
	}
	stored := of.CT{Zone: snat, Table: toL2, NAT: of.StoredNAT()}
	flow(l, c, TableSNAT, 180, terms(ip, of.CTStateText("-new-rpl+trk"), ctSNAT.Is(1)), stored)
	if !n.MarkInMAC {
		flow(l, c, TableSNAT, 201, hasSNATEntry(v6), stored)
	}
}

// mayNeedSNATEntry matches the packets in TableSNAT whose connection may have no entry in the SNAT zone: all packets of
// the client. They all commit, and an existing entry keeps its translation.
//
// It is not enough to commit the first packet. The entry of a UDP flow expires if an outage of the switch stops the
// packets between the two zones. The userspace datapath may forget a TCP connection, and pick it up in the middle. The
// packet is then new only in its first pass through conntrack.
func mayNeedSNATEntry() of.Term { return of.CTStateText("-rpl+trk") }

// hasSNATEntry matches the packets in TableSNAT that need no commit on the kernel datapath: those that the client of an
// answered TCP connection sends. The kernel keeps such an entry for at least five minutes, and usually for days.
func hasSNATEntry(v6 bool) []of.Term {
	return terms(of.L4(v6, of.ProtoTCP), of.CTStateText("-new-rpl+trk"), ctSNAT.Is(1))
}

// translateLate adds the flows that apply a connection's existing NAT to two kinds of packets that the kernel's ct(nat)
// leaves untranslated:
//
//   - packets to a Service endpoint that follow the first one, while the endpoint has not replied yet;
//   - ICMP errors about the replies of a connection.
//
// The userspace datapath translates both kinds by itself. There, translateLate adds only a flow that forwards the first
// kind.
func (n *Node) translateLate(l *List, c uint64, v6 bool) {
	ip := of.IPFamily(v6)
	forward := of.ToTable(TableL3Forwarding)
	unanswered := terms(ip, of.CTStateText("+new+trk"), ctService.Is(1))
	if n.MarkInMAC {
		flow(l, c, TableState, 190, unanswered, regRouted.Set(1), of.Goto(TableL3Forwarding))
		return
	}
	flow(l, c, TableState, 190, unanswered, regRouted.Set(1),
		of.CT{Commit: true, Zone: zoneMain(v6), Table: forward, NAT: &of.NAT{Kind: of.NATDst}})
	icmpError := of.CTStateText("-new+rel-rpl+trk")
	flow(l, c, TableState, 195, terms(ip, icmpError, ctService.Is(1)), regRouted.Set(1),
		of.CT{Commit: true, Zone: zoneMain(v6), Table: forward, NAT: of.StoredNAT()})
	flow(l, c, TableSNAT, 205, terms(ip, icmpError, ctSNAT.Is(1)),
		of.CT{Commit: true, Zone: zoneSNAT(v6), Table: of.ToTable(TableL2Forwarding), NAT: of.StoredNAT()})
}

// NodePortAddress adds the flow that marks packets to the given address of this node as possible NodePort traffic.
func (n *Node) NodePortAddress(l *List, a netip.Addr) {
	c := Cookie(CookieHost, "host")
	flow(l, c, TableNodePortMark, 200, terms(of.IPFamily(a.Is6()), of.DstAddr(a)), regNodePort.Set(1))
}
