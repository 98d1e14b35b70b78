package pipeline

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/agent/config"
	"towtank/datapath/host"
)

// The names of Towtank's iptables chains and ipsets. The comment after each chain lists the iptables tables in which
// the chain exists.
const (
	chainRawIn       = "TOWTANK-PREROUTING"  // raw
	chainRawOut      = "TOWTANK-OUTPUT"      // raw
	chainMark        = "TOWTANK-PREROUTING"  // mangle
	chainMarkOut     = "TOWTANK-OUTPUT"      // mangle
	chainPrerouting  = "TOWTANK-PREROUTING"  // nat
	chainOutput      = "TOWTANK-OUTPUT"      // nat
	chainEgress      = "TOWTANK-POSTROUTING" // nat
	chainPostrouting = "TOWTANK-SOURCE"      // nat, mangle; the name sorts its jump after the jump to chainEgress
	chainInput       = "TOWTANK-INPUT"       // filter, mangle
	chainFilterOut   = "TOWTANK-OUTPUT"      // filter
	chainForward     = "TOWTANK-FORWARD"     // filter, mangle
	setPods          = "TOWTANK-POD-IP"
	setNodes         = "TOWTANK-NODE-IP" // transport addresses of the other nodes
	setNodePorts     = "TOWTANK-NODEPORT"
	setExternals     = "TOWTANK-EXTERNAL" // ports of external addresses that are assigned to the node
	setServices      = "TOWTANK-SERVICE"  // addresses that the bridge serves
)

// The base priorities of Towtank's iptables rules within a chain. Lower numbers come first. Each comment names the
// iptables tables, and then says what the main rules do. Related rules use a band plus or minus an offset.
const (
	bandUntracked  = 100 // raw: exempt tunnel, WireGuard and gossip packets from conntrack
	bandTracked    = 150 // raw: keep health checks in conntrack, before bandDirect exempts their address
	bandDirect     = 200 // raw: exempt direct server return connections from conntrack
	bandForged     = 30  // raw, filter: drop packets that forge an address of this node or its Pods
	bandFrequent   = 40  // filter: accept the most frequent packets early; later rules would accept them too
	bandNodes      = 50  // filter, nat: keep Pods and DNAT away from the ports that only nodes may reach
	bandMarkMAC    = 100 // mangle: set the Egress mark that a packet's source MAC address encodes
	bandSave       = 200 // mangle: copy the Egress mark from the packet to its connection, and back
	bandFailClosed = 300 // mangle: drop Egress packets that lack a valid mark
	bandEgress     = 100 // nat: SNAT to an Egress IP
	bandExternal   = 100 // nat: DNAT single ports of a Service's external address (see OwnExternal)
	bandMasquerade = 200 // nat: SNAT to an address of the node, and DNAT NodePorts; filter: accept Pod traffic
	bandSkipped    = 250 // nat: leave the address of a Service to the other proxy that serves it
	bandOurs       = 300 // nat: stop translation by other programs, such as kube-proxy; filter: accept our ports
)

func family(v6 bool) host.Family {
	if v6 {
		return host.V6
	}
	return host.V4
}

func setName(base string, v6 bool) string {
	if v6 {
		return base + "6"
	}
	return base
}

// rule adds an iptables rule to the list l. The rule's text is fmt.Sprintf(format, args...).
//
// The rule must stay safe if the host's own, older iptables saves and restores it. Version 1.8.7 and older silently
// drop the matches tcp, udp and mark that later versions wrote, and keep the rest of the rule. So match ports with the
// function toPort. A rule with -m mark must not allow more traffic when it loses that match;
// TestRulesSurviveOldIPTables checks that.
func rule(l *List, v6 bool, table, chain string, priority int, format string, args ...any) {
	r, err := host.NewIPTables(host.IPTables{
		Family: family(v6), Table: table, Chain: chain, Priority: priority, Rule: fmt.Sprintf(format, args...),
	})
	if strings.Contains(r.Rule, "-m tcp ") || strings.Contains(r.Rule, "-m udp ") {
		err = fmt.Errorf("%s: an old iptables would drop the port; use -m multiport", r)
	}
	Add(l, r, err)
}

// markRule adds a rule to chainMark in the mangle table, together with the chain and the jump to it. The chain slows
// every packet, so it exists only while it has rules.
func markRule(l *List, v6 bool, priority int, format string, args ...any) {
	hook(l, family(v6), "mangle", "PREROUTING", chainMark)
	rule(l, v6, "mangle", chainMark, priority, format, args...)
}

// toPort returns the iptables match for a protocol and a destination port.
func toPort(proto string, port uint16) string {
	return fmt.Sprintf("-p %s -m multiport --dports %d", proto, port)
}

func fromPort(proto string, port uint16) string {
	return fmt.Sprintf("-p %s -m multiport --sports %d", proto, port)
}

// hook adds the named chain to an iptables table, together with a jump to it from the given built-in chain, such as
// PREROUTING.
func hook(l *List, f host.Family, table, builtin, name string) { hookAt(l, f, table, builtin, name, 0) }

func hookAt(l *List, f host.Family, table, builtin, name string, priority int) {
	c, err := host.NewChain(f, table, name)
	Add(l, c, err)
	jump, err := host.NewJump(f, table, builtin, name, priority)
	Add(l, jump, err)
}

func sysctl(l *List, name, value string) {
	s, err := host.NewSysctl(host.Sysctl{Name: name, Value: value})
	Add(l, s, err)
}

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
func (n *Node) routeViaBridge(l *List, dst netip.Prefix) {
	n.route(l, host.Route{Dst: dst, Via: ServiceVIP(dst.Addr().Is6()), Dev: n.Cfg.ToHost.Name, Onlink: true})
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// Netfilter adds the iptables chains, the jumps to them, the ipsets, and the rules that belong to the node as a whole
// instead of to one Pod, Service or Egress.
func (n *Node) Netfilter(l *List) {
	for _, v6 := range n.Cfg.Families() {
		n.netfilter(l, v6)
	}
}

func (n *Node) netfilter(l *List, v6 bool) {
	f := family(v6)
	hook(l, f, "nat", "PREROUTING", chainPrerouting)
	hook(l, f, "nat", "OUTPUT", chainOutput)
	hook(l, f, "nat", "POSTROUTING", chainEgress)
	hook(l, f, "nat", "POSTROUTING", chainPostrouting)
	hook(l, f, "filter", "INPUT", chainInput)
	for _, set := range []struct {
		name string
		typ  host.SetType
	}{{setPods, host.SetNet}, {setNodePorts, host.SetIPPort}, {setExternals, host.SetIPPort},
		{setServices, host.SetNet}, {setNodes, host.SetNet}} {
		s, err := host.NewIPSet(host.IPSet{Name: setName(set.name, v6), Type: set.typ, Family: f})
		Add(l, s, err)
	}
	var podCIDR netip.Prefix
	for _, c := range n.Cfg.PodCIDRs {
		if c.Addr().Is6() == v6 {
			podCIDR = c.Masked()
		}
	}
	pods, err := host.NetEntry(setName(setPods, v6), podCIDR)
	Add(l, pods, err)

	if n.MarkInMAC {
		n.saveMark(l, v6)
		// Only the first packet of a connection gets its mark from the source MAC address. A packet with an unknown
		// source MAC address gets no mark, and must be dropped, because it would leave with the node's address.
		markRule(l, v6, bandSave+10,
			"-i %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir ORIGINAL -j CONNMARK --restore-mark --nfmask "+
				"%#x --ctmask %#x",
			n.Cfg.ToHost.Name, MarkMask, MarkMask)
		markRule(l, v6, bandFailClosed,
			"-i %s -m mac ! --mac-source %s -m conntrack --ctstate NEW -m connmark --mark 0x0/%#x -j DROP",
			n.Cfg.ToHost.Name, VirtualMAC, MarkMask)
	}
	if !v6 && n.Cfg.LoopbackNodePorts() {
		// Keep other machines from reaching the node's servers on 127.0.0.1. At this hook, replies still have another
		// destination.
		hook(l, f, "raw", "PREROUTING", chainRawIn)
		rule(l, v6, "raw", chainRawIn, bandForged, "-d 127.0.0.0/8 ! -i lo -j DROP")
	}
	if n.Cfg.ProxyAll {
		n.skipKubeProxyFilters(l, v6)
		for _, c := range n.Cfg.ServiceCIDRs {
			if c.Addr().Is6() == v6 {
				n.addToServiceSet(l, c)
			}
		}
		for _, chain := range []string{chainPrerouting, chainOutput} {
			rule(l, v6, "nat", chain, bandMasquerade, "-m set --match-set %s dst,dst -j DNAT --to-destination %s",
				setName(setNodePorts, v6), n.nodePortTarget(v6))
			rule(l, v6, "nat", chain, bandOurs, "-m set --match-set %s dst -j ACCEPT", setName(setServices, v6))
		}
	}
	// Other programs mark the packets that they want to translate: kube-proxy serves NodePorts without proxyAll, and
	// portmap serves host ports. So only unmarked packets are exempt from their rules. The node's own packets are not
	// exempt either, because a service mesh gives the kubelet's probes a source address. If an old iptables drops the
	// mark match, other programs translate less, which hides no client behind the gateway's address.
	unmarked := fmt.Sprintf("-m addrtype ! --src-type LOCAL -m mark --mark 0x0/%#x", ^(MarkMask | n.nodeMark()))
	n.addClientRules(l, v6)
	rule(l, v6, "nat", chainPostrouting, bandOurs, "-o %s %s -j ACCEPT", n.Cfg.ToHost.Name, unmarked)
	rule(l, v6, "nat", chainPostrouting, bandOurs, "%s -m set --match-set %s dst -j ACCEPT", unmarked,
		setName(setPods, v6))
	n.addForwardRules(l, v6)
	if n.Cfg.HasTunnel() {
		rule(l, v6, "filter", chainInput, bandFrequent, "! -i %s %s -j ACCEPT", n.Cfg.ToHost.Name,
			toPort("udp", n.Cfg.TunnelPort()))
	}
	n.protectNodeOnlyPorts(l, v6)
	n.untrackTunnels(l, v6)
	if n.Cfg.UntrackedGossip {
		n.untrackGossip(l, v6)
	} else {
		n.dropTranslatedGossip(l, v6)
	}
	n.addDSRHostRules(l, v6)
	n.snatRelayedTunnels(l, v6)
	if n.Cfg.GossipPort != 0 {
		ping := "-p icmp -m icmp --icmp-type 8 -j ACCEPT"
		if v6 {
			ping = "-p ipv6-icmp -m icmp6 --icmpv6-type 128 -j ACCEPT"
		}
		rule(l, v6, "filter", chainInput, bandOurs, "%s", ping) // peers ping to tell a dead node from a dead agent
	}
	n.masquerade(l, v6, podCIDR)
}

// saveMark adds the iptables rule that copies the Egress mark of a connection's first packet to the connection mark.
// The connection mark then identifies the connections that were opened through an Egress.
func (n *Node) saveMark(l *List, v6 bool) {
	markRule(l, v6, bandSave,
		"-i %s -m conntrack --ctstate NEW -m mark ! --mark 0x0/%#x -j CONNMARK --save-mark --nfmask %#x --ctmask %#x",
		n.Cfg.ToHost.Name, MarkMask, MarkMask, MarkMask)
}

// podSourceMatches returns the iptables matches for the source addresses that Pod traffic has on the host: Pod
// addresses, and virtual addresses such as ServiceVIP. Replies by direct server return have other sources.
func podSourceMatches(v6 bool) []string {
	return []string{"-m set --match-set " + setName(setPods, v6) + " src", "-s " + virtualNet(v6).String()}
}

// protectNodeOnlyPorts adds the iptables rules that keep Pods away from the ports that only nodes may use: the ports of
// the tunnel, of WireGuard, and of the gossip between agents. The switch already drops most packets that Pods send to
// these ports (see nodeOnlyPorts). The rules catch the rest: fragments, whose ports the switch cannot match, and
// packets that the host translates after they have left the switch.
//
// The rules also exempt these ports from DNAT by other programs, such as for a Pod's host port, or by kube-proxy for a
// Service's external IP. The exemption covers incoming packets that are for a local address or come from another node,
// and this node's own packets to other nodes. So it still applies to tunnel packets for an Egress IP that has just left
// this node.
func (n *Node) protectNodeOnlyPorts(l *List, v6 bool) {
	var ports []string
	if n.Cfg.HasTunnel() {
		ports = append(ports, toPort("udp", n.Cfg.TunnelPort()))
	}
	if port := n.Cfg.GossipPort; port != 0 {
		ports = append(ports, toPort("tcp", port), toPort("udp", port))
	}
	if n.Cfg.Encrypts() {
		ports = append(ports, toPort("udp", config.WireGuardPort))
	}
	fromBridge := "-i " + n.Cfg.ToHost.Name + " -m conntrack --ctstate NEW"
	nodes := setName(setNodes, v6)
	for _, port := range ports {
		rule(l, v6, "filter", chainInput, bandNodes, "%s %s -j DROP", fromBridge, port)
		for _, src := range podSourceMatches(v6) {
			rule(l, v6, "filter", chainForward, bandNodes, "%s %s %s -m set ! --match-set %s dst -j DROP", fromBridge,
				port, src, setName(setPods, v6))
		}
		rule(l, v6, "nat", chainPrerouting, bandNodes, "%s -m addrtype --dst-type LOCAL -j ACCEPT", port)
		rule(l, v6, "nat", chainPrerouting, bandNodes, "%s -m set --match-set %s src -j ACCEPT", port, nodes)
		rule(l, v6, "nat", chainOutput, bandNodes, "%s -m set --match-set %s dst -j ACCEPT", port, nodes)
		rule(l, v6, "filter", chainInput, bandOurs, "%s -j ACCEPT", port)
	}
}

// untrackTunnels adds the iptables rules that exempt the tunnel packets of the kernel datapath from conntrack. Each Pod
// connection has its own outer source port, and would otherwise take two more entries. Packets that pass through the
// gateway port are not tunnel packets, and stay tracked.
func (n *Node) untrackTunnels(l *List, v6 bool) {
	if !n.Cfg.HasTunnel() || n.MarkInMAC {
		return
	}
	gateway, port := n.Cfg.ToHost.Name, toPort("udp", n.Cfg.TunnelPort())
	hook(l, family(v6), "raw", "PREROUTING", chainRawIn)
	rule(l, v6, "raw", chainRawIn, bandUntracked,
		"! -i %s %s -m addrtype --dst-type LOCAL -j CT --notrack", gateway, port)
	hook(l, family(v6), "raw", "OUTPUT", chainRawOut)
	rule(l, v6, "raw", chainRawOut, bandUntracked, "! -o %s %s -j CT --notrack", gateway, port)
	// A firewall that allows only new and established outgoing connections would drop untracked packets.
	hook(l, family(v6), "filter", "OUTPUT", chainFilterOut)
	rule(l, v6, "filter", chainFilterOut, bandOurs, "%s -m conntrack --ctstate UNTRACKED -j ACCEPT", port)
}

// dropTranslatedGossip adds the iptables rules that drop packets for this node's gossip port if another nftables table,
// such as kube-proxy's, has DNATed them to another destination. It is used instead of untrackGossip unless
// Config.UntrackedGossip is set. It leaves the gossip in conntrack, because the host's firewall may accept the packets
// by their connection state.
func (n *Node) dropTranslatedGossip(l *List, v6 bool) {
	own, ok := n.Cfg.Transport(v6)
	if !ok || n.Cfg.GossipPort == 0 {
		return
	}
	for _, proto := range []string{"tcp", "udp"} {
		rule(l, v6, "filter", chainForward, bandForged+1,
			"! -i %s -p %s -m conntrack --ctorigdst %s --ctorigdstport %d -j DROP",
			n.Cfg.ToHost.Name, proto, own, n.Cfg.GossipPort)
	}
}

// untrackGossip adds the iptables rules that exempt this node's gossip port from conntrack, and thereby from all NAT.
// It is used if Config.UntrackedGossip is set. Unlike the rules of protectNodeOnlyPorts, these rules also prevent NAT
// by other nftables tables, such as kube-proxy's. The TCP connections that the agent opens stay tracked, because a
// firewall would otherwise drop their replies.
func (n *Node) untrackGossip(l *List, v6 bool) {
	own, ok := n.Cfg.Transport(v6)
	if !ok || n.Cfg.GossipPort == 0 {
		return
	}
	hook(l, family(v6), "raw", "PREROUTING", chainRawIn)
	hook(l, family(v6), "raw", "OUTPUT", chainRawOut)
	hook(l, family(v6), "filter", "OUTPUT", chainFilterOut)
	for _, proto := range []string{"tcp", "udp"} {
		from := fmt.Sprintf("-s %s ! -o lo %s", hostPrefix(own), fromPort(proto, n.Cfg.GossipPort))
		rule(l, v6, "raw", chainRawIn, bandUntracked+10, "-d %s ! -i %s %s -j CT --notrack", hostPrefix(own),
			n.Cfg.ToHost.Name, toPort(proto, n.Cfg.GossipPort))
		rule(l, v6, "raw", chainRawOut, bandUntracked+10, "%s -j CT --notrack", from)
		rule(l, v6, "filter", chainFilterOut, bandOurs+10, "%s -j ACCEPT", from)
	}
}

// snatRelayedTunnels adds the iptables rule that SNATs forwarded tunnel packets to this node's address. The node
// forwards such packets when they are addressed to an Egress IP that has just moved to another node.
//
// The rule exists only on the userspace datapath, which learns a tunnel peer's MAC address from the packets that have
// the peer's source address. Without the SNAT, the Egress IP's new node would learn this node's MAC address for the
// original sender. It would then keep sending through this node, even after this node is switched off.
func (n *Node) snatRelayedTunnels(l *List, v6 bool) {
	if own, ok := n.Cfg.Transport(v6); ok && n.Cfg.HasTunnel() && n.MarkInMAC {
		rule(l, v6, "nat", chainPostrouting, bandNodes, "-o %s %s -m set --match-set %s src -j SNAT --to-source %s",
			n.Cfg.Uplink, toPort("udp", n.Cfg.TunnelPort()), setName(setNodes, v6), own)
	}
}

// masquerade adds the iptables rules that SNAT three kinds of packets to an address of the node:
//
//   - packets from podCIDR to destinations that are not Pods;
//   - packets from ServiceVIP;
//   - the node's own packets to the bridge, which get the gateway's address.
//
// On the uplink, the rules SNAT to the node's transport address, if the node has one in this IP family. Plain
// MASQUERADE would let the kernel choose any address that is closer to the destination, even an Egress IP.
func (n *Node) masquerade(l *List, v6 bool, podCIDR netip.Prefix) {
	n.masqueradePods(l, podCIDR)
	n.snatOnUplink(l, v6, 1, ServiceVIP(v6), "")
	// The node's own connections enter the bridge with the gateway's address, whatever address they had.
	gw, _ := n.Cfg.Gateway(v6)
	rule(l, v6, "nat", chainPostrouting, bandMasquerade+10,
		"-o %s -m addrtype ! --src-type LOCAL --limit-iface-out -m addrtype --src-type LOCAL -j SNAT --to-source %s",
		n.Cfg.ToHost.Name, gw)
	rule(l, v6, "nat", chainPostrouting, bandMasquerade+20, "-s %s -j MASQUERADE", ServiceVIP(v6))
}

// masqueradePods adds the rules that SNAT packets from the given Pod network to an address of the node, unless their
// destination is a Pod. With noSNAT it adds no rule, so the rules of other software, such as ip-masq-agent, decide.
func (n *Node) masqueradePods(l *List, from netip.Prefix) {
	if n.Cfg.NoSNAT {
		return
	}
	v6 := from.Addr().Is6()
	notToPods := fmt.Sprintf("-m set ! --match-set %s dst ", setName(setPods, v6))
	n.snatOnUplink(l, v6, 0, from, notToPods)
	rule(l, v6, "nat", chainPostrouting, bandMasquerade, "-s %s ! -o %s %s-j MASQUERADE", from, n.Cfg.ToHost.Name,
		notToPods)
}

// snatOnUplink adds the iptables rules that SNAT packets to the node's transport address as they leave by the uplink.
// Packets whose source port is the tunnel or gossip port also get another source port. Nothing is added if the node has
// no transport address in this IP family. If another device has the Node's InternalIP, that device gets the same rules
// for the InternalIP.
//
// The rules apply to packets from src, which is an address or a prefix. The parameter match restricts them further: it
// is iptables match text that ends in a space, or "". The parameter offset is added to the rules' priorities.
func (n *Node) snatOnUplink(l *List, v6 bool, offset int, src any, match string) {
	for _, device := range n.Cfg.Interfaces() {
		if own := device.Address(v6); own.IsValid() {
			n.snatOnDevice(l, device.Name, own.Addr(), offset, src, match)
		}
	}
}

// snatOnDevice adds the rules of snatOnUplink for one device, on which the node has the address own.
func (n *Node) snatOnDevice(l *List, device string, own netip.Addr, offset int, src any, match string) {
	v6 := own.Is6()
	var ports []string // replies to these source ports would not be translated back
	if port := n.fromTunnelPort(); port != "" {
		ports = append(ports, port)
	}
	if port := n.Cfg.GossipPort; port != 0 {
		ports = append(ports, fromPort("tcp", port), fromPort("udp", port))
	}
	for _, port := range ports {
		rule(l, v6, "nat", chainPostrouting, bandMasquerade-40+offset, "-s %s -o %s %s %s-j SNAT --to-source %s", src,
			device, port, match, withEphemeralPorts(own))
	}
	rule(l, v6, "nat", chainPostrouting, bandMasquerade-20+offset, "-s %s -o %s %s-j SNAT --to-source %s", src,
		device, match, own)
}

// PodAddress adds the route, the ipset entry and the masquerade rules for a local Pod whose address ip is outside the
// node's Pod CIDR.
func (n *Node) PodAddress(l *List, ip netip.Addr) {
	n.route(l, host.Route{Dst: hostPrefix(ip), Dev: n.Cfg.ToHost.Name})
	e, err := host.NetEntry(setName(setPods, ip.Is6()), hostPrefix(ip))
	Add(l, e, err)
	n.masqueradePods(l, hostPrefix(ip))
}

// fromTunnelPort returns the iptables match for UDP packets whose source port is the tunnel port, or "" if the node has
// no tunnel. Such packets must get another port when they are SNATed, because Open vSwitch would treat the replies as
// tunnel packets.
func (n *Node) fromTunnelPort() string {
	if !n.Cfg.HasTunnel() {
		return ""
	}
	return fromPort("udp", n.Cfg.TunnelPort())
}

// withEphemeralPorts returns the iptables --to-source argument for the given address and the ports 32768 to 60999.
// Linux gives these ports to clients by default (net.ipv4.ip_local_port_range).
func withEphemeralPorts(a netip.Addr) string { return netip.AddrPortFrom(a, 32768).String() + "-60999" }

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
	if n.Cfg.Traffic == config.Hybrid { // see repliesByTunnel
		r, err := host.NewRoute(host.Route{Dst: cidr, Via: ServiceVIP(v6), Dev: n.Cfg.ToHost.Name, Onlink: true,
			Table: replyTable})
		Add(l, r, err)
	}
	// For a peer in another subnet, only the network between the nodes can have a route.
	for _, device := range n.Cfg.Interfaces() {
		if own := device.Address(v6); own.Contains(peer) {
			n.route(l, host.Route{Dst: cidr, Via: peer, Dev: device.Name, Src: own.Addr()})
			return
		}
	}
}

// ExternalAddress adds the host's route to the bridge for a load-balancer or external address of a Service. With the
// setting proxyAll, the address is also exempt from DNAT by other programs.
func (n *Node) ExternalAddress(l *List, ip netip.Addr) {
	n.routeViaBridge(l, hostPrefix(ip))
	n.addToServiceSet(l, hostPrefix(ip))
}

// addToServiceSet adds the prefix addrs to the ipset of the Service addresses that the bridge serves. With the setting
// proxyAll, an iptables rule keeps other programs from DNATing packets to the addresses in that set.
func (n *Node) addToServiceSet(l *List, addrs netip.Prefix) {
	e, err := host.NetEntry(setName(setServices, addrs.Addr().Is6()), addrs)
	Add(l, e, err)
}

// HealthPort adds the iptables rules that accept a Service's health checks on the given TCP port. Checks that are sent
// to one of the given load-balancer addresses are DNATed to the node's transport address of that IP family, if there is
// one, so the node need not have these addresses.
func (n *Node) HealthPort(l *List, port uint16, balancers []netip.Addr) {
	for _, v6 := range n.Cfg.Families() {
		rule(l, v6, "filter", chainInput, bandOurs, "%s -j ACCEPT", toPort("tcp", port))
	}
	for _, ip := range balancers {
		if own, ok := n.Cfg.Transport(ip.Is6()); ok {
			for _, chain := range []string{chainPrerouting, chainOutput} {
				rule(l, ip.Is6(), "nat", chain, bandExternal,
					"-d %s %s -j DNAT --to-destination %s", hostPrefix(ip), toPort("tcp", port), own)
			}
			if n.Cfg.ProxyAll && n.HasDSR() { // another Service may share the address, see addDSRHostRules
				hook(l, family(ip.Is6()), "raw", "PREROUTING", chainRawIn)
				rule(l, ip.Is6(), "raw", chainRawIn, bandTracked,
					"-d %s %s -j RETURN", hostPrefix(ip), toPort("tcp", port))
			}
		}
	}
}

// NodePort adds the ipset entry that makes the host send traffic for a NodePort to the bridge. nodeAddr is the local
// address at which the port is served.
func (n *Node) NodePort(l *List, nodeAddr netip.Addr, proto uint8, port uint16) {
	e, err := host.PortEntry(setName(setNodePorts, nodeAddr.Is6()), nodeAddr, proto, port)
	Add(l, e, err)
}

// OwnExternal adds the rules and routes that send one port of a Service's external address ip to the bridge. The host
// DNATs that port to the given virtual address, which is routed to the bridge.
//
// A route for ip itself would not work. If ip is an address of the node, the kernel delivers its packets locally. If ip
// belongs to another machine, its other ports must still reach that machine.
//
// Each external address needs its own virtual address, because two external addresses may use the same port number.
// NodePorts have unique numbers, and so share NodePortVIP.
func (n *Node) OwnExternal(l *List, ip, virtual netip.Addr, proto uint8, port uint16) {
	v6 := ip.Is6()
	e, err := host.PortEntry(setName(setExternals, v6), ip, proto, port)
	Add(l, e, err)
	for _, chain := range []string{chainPrerouting, chainOutput} {
		rule(l, v6, "nat", chain, bandExternal, "-d %s -m set --match-set %s dst,dst -j DNAT --to-destination %s",
			hostPrefix(ip), setName(setExternals, v6), virtual)
	}
	n.StandInRoute(l, virtual)
	// A process on the node can connect only to an address for which the node has a route.
	if n.isBlackholed(ip) { // no other machine can be reached at this address
		n.routeViaBridge(l, hostPrefix(ip))
		return
	}
	r, err := host.NewRoute(host.Route{Dst: hostPrefix(ip), Via: ServiceVIP(v6), Dev: n.Cfg.ToHost.Name, Onlink: true,
		Table: fallbackTable})
	Add(l, r, err)
	last, err := host.NewRule(host.Rule{Family: family(v6), Priority: priorityFallback, Table: fallbackTable})
	Add(l, last, err)
}

// StandInRoute adds the host's route to the bridge for a virtual address, to which the host DNATs the ports of a
// Service's external address. See OwnExternal.
func (n *Node) StandInRoute(l *List, virtual netip.Addr) { n.routeVirtual(l, virtual) }

// VirtualIPOf recognises the DNAT rules that OwnExternal builds. If the iptables rule t is such a rule, it returns the
// Service's external address, the virtual address to which the rule translates, and true.
func VirtualIPOf(t host.IPTables) (ip, virtual netip.Addr, ok bool) {
	if t.Table != "nat" || t.Chain != chainPrerouting || t.Priority != bandExternal {
		return netip.Addr{}, netip.Addr{}, false
	}
	var dst, set, to string
	if _, err := fmt.Sscanf(t.Rule, "-d %s -m set --match-set %s dst,dst -j DNAT --to-destination %s", &dst, &set,
		&to); err != nil {
		return netip.Addr{}, netip.Addr{}, false
	}
	p, err1 := netip.ParsePrefix(dst)
	a, err2 := netip.ParseAddr(to)
	return p.Addr(), a, err1 == nil && err2 == nil
}

// EgressAddress adds the Egress IP ip as an address of the uplink.
func (n *Node) EgressAddress(l *List, ip netip.Addr) { n.CardAddress(l, ip, n.Cfg.Uplink) }
