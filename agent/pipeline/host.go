package pipeline

import (
	"fmt"
	"net/netip"
	"strings"

	"towtank/agent/config"
	"towtank/datapath/host"
)

// Chains and sets of ours on the host.
const (
	chainRawIn       = "TOWTANK-PREROUTING"  // raw
	chainRawOut      = "TOWTANK-OUTPUT"      // raw
	chainMark        = "TOWTANK-PREROUTING"  // mangle
	chainPrerouting  = "TOWTANK-PREROUTING"  // nat
	chainOutput      = "TOWTANK-OUTPUT"      // nat
	chainEgress      = "TOWTANK-POSTROUTING" // nat
	chainPostrouting = "TOWTANK-SOURCE"      // nat, mangle; its name sorts its jump behind that to chainEgress
	chainInput       = "TOWTANK-INPUT"       // filter
	chainFilterOut   = "TOWTANK-OUTPUT"      // filter
	chainForward     = "TOWTANK-FORWARD"     // filter, mangle
	setPods          = "TOWTANK-POD-IP"
	setNodes         = "TOWTANK-NODE-IP" // transport addresses of the other nodes
	setNodePorts     = "TOWTANK-NODEPORT"
	setExternals     = "TOWTANK-EXTERNAL" // ports of external addresses that the node itself has
	setServices      = "TOWTANK-SERVICE"  // addresses that the bridge serves
)

// Bands of priority in the chains.
const (
	bandUntracked  = 100 // raw: tunnels
	bandTracked    = 150 // raw: exceptions to the next
	bandDirect     = 200 // raw: direct server return
	bandForged     = 30  // raw, filter: what other machines send in the name of this node or its Pods
	bandFrequent   = 40  // filter: what most packets match, and later rules would accept too
	bandNodes      = 50  // filter, nat: what only nodes may reach
	bandMarkMAC    = 100 // mangle: source MAC to mark
	bandSave       = 200 // mangle: mark to and from the connection
	bandFailClosed = 300 // mangle: what should have a mark and has none
	bandEgress     = 100 // nat: Egress SNAT
	bandExternal   = 100 // nat: external addresses that the node itself has
	bandMasquerade = 200 // nat: everything else that leaves
	bandSkipped    = 250 // nat: Services that others serve
	bandOurs       = 300 // nat: what nobody else is to translate, such as a kube-proxy or flannel that left its rules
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

// rule adds an iptables rule. It has to survive a save and restore by the host's own iptables. Version 1.8.7 and older
// silently drop the matches tcp, udp and mark that later versions wrote, and keep the rest of the rule. So ports are
// matched with toPort, and a rule with -m mark must open nothing without that match (TestRulesSurviveOldIPTables).
func rule(l *List, v6 bool, table, chain string, priority int, format string, args ...any) {
	r, err := host.NewIPTables(host.IPTables{
		Family: family(v6), Table: table, Chain: chain, Priority: priority, Rule: fmt.Sprintf(format, args...),
	})
	if strings.Contains(r.Rule, "-m tcp ") || strings.Contains(r.Rule, "-m udp ") {
		err = fmt.Errorf("%s: an old iptables would drop the port; use -m multiport", r)
	}
	Add(l, r, err)
}

// markRule adds a rule to chainMark. Every packet pays for that chain, so it exists only while it has rules.
func markRule(l *List, v6 bool, priority int, format string, args ...any) {
	hook(l, family(v6), "mangle", "PREROUTING", chainMark)
	rule(l, v6, "mangle", chainMark, priority, format, args...)
}

// toPort matches a protocol and a destination port.
func toPort(proto string, port uint16) string {
	return fmt.Sprintf("-p %s -m multiport --dports %d", proto, port)
}

func fromPort(proto string, port uint16) string {
	return fmt.Sprintf("-p %s -m multiport --sports %d", proto, port)
}

// hook adds a chain of ours, and the jump to it from a built-in one.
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

// Gateway adds what can be on the host once the gateway port is a device there: its addresses, the
// way to the Service network, and the settings that the pipeline relies on.
func (n *Node) Gateway(l *List) {
	gateway := n.Cfg.ToHost.Name
	link, err := host.NewLink(host.Link{Name: gateway, Type: host.LinkDevice, MTU: n.Cfg.MTU, MAC: hostMAC(n.GWMAC),
		Alias: host.AliasPrefix + "gateway", TxOff: n.MarkInMAC})
	Add(l, link, err)
	sysctl(l, "net.ipv4.ip_forward", "1")
	// The bridge accepts ARP from the gateway only in the name of the gateway's address.
	sysctl(l, "net.ipv4.conf."+gateway+".arp_announce", "1")
	// Pods of other nodes may come by the tunnel, and be reached by the uplink (2 wants any way back, and wins over a 1
	// that the node has for all devices).
	sysctl(l, "net.ipv4.conf."+gateway+".rp_filter", "2")
	if n.Cfg.LoopbackNodePorts() {
		// What the node sends to 127.0.0.1 and the answers may pass the gateway port, and no other device.
		sysctl(l, "net.ipv4.conf."+gateway+".route_localnet", "1")
	}
	if n.HasDSR() {
		// The answer of an endpoint comes from the bridge in the name of the address dialled, which may be
		// one that this node holds.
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
				// The kernel makes this route of the address, too, behind that of any device which had such an address
				// before.
				n.route(l, host.Route{Dst: cidr, Dev: gateway})
			}
		}
		nb, err := host.NewNeighbour(host.Neighbour{IP: ServiceVIP(v6), Link: gateway, MAC: hostMAC(VirtualMAC)})
		Add(l, nb, err)
		rule, err := host.NewRule(host.Rule{Family: family(v6), Priority: priorityHost, Table: hostTable})
		Add(l, rule, err)
		n.route(l, host.Route{Dst: hostPrefix(ServiceVIP(v6)), Dev: gateway})
		n.routeViaBridge(l, hostPrefix(NodePortVIP(v6)))
		for _, c := range n.Cfg.ServiceCIDRs {
			if c.Addr().Is6() == v6 {
				n.routeViaBridge(l, c)
			}
		}
	}
}

// hostTable has the host's routes to Pods, Services and external addresses. The rule of priorityHost has it asked
// before the main table and those of VPNs: what others have there is never in the way, and stays.
const (
	hostTable    = host.FirstTable
	priorityHost = 116
)

// fallbackTable is asked when the node knows no other way, not even a default route.
const (
	fallbackTable    = host.LastTable
	priorityFallback = 32768 // the last rule of the kernel itself has 32767
)

// route adds a route to the table of the agent.
func (n *Node) route(l *List, r host.Route) {
	r.Table = hostTable
	o, err := host.NewRoute(r)
	Add(l, o, err)
}

// routeViaBridge adds the route that takes a destination from the host to the bridge.
func (n *Node) routeViaBridge(l *List, dst netip.Prefix) {
	n.route(l, host.Route{Dst: dst, Via: ServiceVIP(dst.Addr().Is6()), Dev: n.Cfg.ToHost.Name, Onlink: true})
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// Netfilter adds the chains, the jumps to them, the sets, and the rules that do not depend on any
// object of the API.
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
		// Only the first packet brings its mark as a source MAC. What comes with a carrier that is not known has no
		// mark, and must not leave (it would leave with the node's address).
		markRule(l, v6, bandSave+10,
			"-i %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir ORIGINAL -j CONNMARK --restore-mark --nfmask "+
				"%#x --ctmask %#x",
			n.Cfg.ToHost.Name, MarkMask, MarkMask)
		markRule(l, v6, bandFailClosed,
			"-i %s -m mac ! --mac-source %s -m conntrack --ctstate NEW -m connmark --mark 0x0/%#x -j DROP",
			n.Cfg.ToHost.Name, VirtualMAC, MarkMask)
	}
	if !v6 && n.Cfg.LoopbackNodePorts() {
		// Nobody else reaches what the node serves on 127.0.0.1. Answers have another destination here.
		hook(l, f, "raw", "PREROUTING", chainRawIn)
		rule(l, v6, "raw", chainRawIn, bandForged, "-d 127.0.0.0/8 ! -i lo -j DROP")
	}
	if n.Cfg.ProxyAll {
		for _, c := range n.Cfg.ServiceCIDRs {
			if c.Addr().Is6() == v6 {
				n.addToServiceSet(l, c)
			}
		}
		for _, chain := range []string{chainPrerouting, chainOutput} {
			rule(l, v6, "nat", chain, bandMasquerade, "-m set --match-set %s dst,dst -j DNAT --to-destination %s",
				setName(setNodePorts, v6), NodePortVIP(v6))
			rule(l, v6, "nat", chain, bandOurs, "-m set --match-set %s dst -j ACCEPT", setName(setServices, v6))
		}
	}
	// If an old iptables drops this match, others translate less, which hides no client behind the gateway.
	// What others marked they want to translate: kube-proxy serves NodePorts without proxyAll, and portmap host ports.
	// The node's own packets are left to others too: a service mesh gives the kubelet's probes a source address.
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
		rule(l, v6, "filter", chainInput, bandOurs, "%s", ping) // by which others tell a dead node from a silent agent
	}
	n.masquerade(l, v6, podCIDR)
}

// saveMark has conntrack keep the mark of a connection's first packet: it says which connections an Egress began.
func (n *Node) saveMark(l *List, v6 bool) {
	markRule(l, v6, bandSave,
		"-i %s -m conntrack --ctstate NEW -m mark ! --mark 0x0/%#x -j CONNMARK --save-mark --nfmask %#x --ctmask %#x",
		n.Cfg.ToHost.Name, MarkMask, MarkMask, MarkMask)
}

// podSourceMatches matches the sources of what Pods send, as the host sees it. Answers by direct server return have others.
func podSourceMatches(v6 bool) []string {
	return []string{"-m set --match-set " + setName(setPods, v6) + " src", "-s " + virtualNet(v6).String()}
}

// protectNodeOnlyPorts keeps the ports of tunnels and gossip to the nodes. The switch drops what Pods send there
// (forNodesOnly). Here come fragments, whose ports it does not see, and what the host has translated since. And
// whatever translates ports of the node, such as a host port of a Pod, gets none of these. Neither does kube-proxy
// for a Service's external IP: not on the sending node, and not on a node that no longer has the Egress IP to which
// another node still tunnels.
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

// untrackTunnels keeps the kernel's tunnel packets out of conntrack: each connection of a Pod has another source
// port, and would take two more entries. What passes the gateway port is no tunnel's, and is tracked.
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
	// A firewall that lets out new and established connections would drop them.
	hook(l, family(v6), "filter", "OUTPUT", chainFilterOut)
	rule(l, v6, "filter", chainFilterOut, bandOurs, "%s -m conntrack --ctstate UNTRACKED -j ACCEPT", port)
}

// dropTranslatedGossip drops the gossip for this node that another table of nftables, such as kube-proxy's, has
// redirected. Gossip stays tracked, because the host's firewall may accept it by its connection state.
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

// untrackGossip keeps the gossip port from every translation. The rules of betweenNodes do not apply to other tables
// of nftables, such as kube-proxy's. The TCP connections that the agent opens stay tracked, because a firewall would
// not let their replies in.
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

// snatRelayedTunnels gives this node's address to the tunnel packets that it forwards because an Egress IP has just left
// it. The userspace datapath learns the MAC of a tunnel's far end from its packets. The new holder would otherwise
// reach their sender through this node, even after this node is switched off.
func (n *Node) snatRelayedTunnels(l *List, v6 bool) {
	if own, ok := n.Cfg.Transport(v6); ok && n.Cfg.HasTunnel() && n.MarkInMAC {
		rule(l, v6, "nat", chainPostrouting, bandNodes, "-o %s %s -m set --match-set %s src -j SNAT --to-source %s",
			n.Cfg.Uplink, toPort("udp", n.Cfg.TunnelPort()), setName(setNodes, v6), own)
	}
}

// masquerade adds the rules that give an address of the node to what has none that is known where it goes. By the
// uplink and to the bridge it is the one that the node is known by: the kernel would take any that it finds closer to
// the destination, also one that is there for an Egress.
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

// masqueradePods gives what Pods with these addresses send to others than Pods an address of the node.
func (n *Node) masqueradePods(l *List, from netip.Prefix) {
	v6 := from.Addr().Is6()
	notToPods := fmt.Sprintf("-m set ! --match-set %s dst ", setName(setPods, v6))
	n.snatOnUplink(l, v6, 0, from, notToPods)
	rule(l, v6, "nat", chainPostrouting, bandMasquerade, "-s %s ! -o %s %s-j MASQUERADE", from, n.Cfg.ToHost.Name,
		notToPods)
}

// snatOnUplink gives what leaves by the uplink the address that the node is known by.
func (n *Node) snatOnUplink(l *List, v6 bool, order int, from any, match string) {
	own, ok := n.Cfg.Transport(v6)
	if !ok {
		return
	}
	var ports []string // replies to these would not be translated back
	if port := n.fromTunnelPort(); port != "" {
		ports = append(ports, port)
	}
	if port := n.Cfg.GossipPort; port != 0 {
		ports = append(ports, fromPort("tcp", port), fromPort("udp", port))
	}
	for _, port := range ports {
		rule(l, v6, "nat", chainPostrouting, bandMasquerade-40+order, "-s %s -o %s %s %s-j SNAT --to-source %s", from,
			n.Cfg.Uplink, port, match, withEphemeralPorts(own))
	}
	rule(l, v6, "nat", chainPostrouting, bandMasquerade-20+order, "-s %s -o %s %s-j SNAT --to-source %s", from,
		n.Cfg.Uplink, match, own)
}

// PodAddress adds what the host has for the whole Pod network of the node, for a Pod's address outside of it.
func (n *Node) PodAddress(l *List, ip netip.Addr) {
	n.route(l, host.Route{Dst: hostPrefix(ip), Dev: n.Cfg.ToHost.Name})
	e, err := host.NetEntry(setName(setPods, ip.Is6()), hostPrefix(ip))
	Add(l, e, err)
	n.masqueradePods(l, hostPrefix(ip))
}

// fromTunnelPort matches what must not leave with the port that it has, "" if all may: Open vSwitch takes every answer
// to the tunnels' port on an address of the node for a packet of a tunnel.
func (n *Node) fromTunnelPort() string {
	if !n.Cfg.HasTunnel() {
		return ""
	}
	return fromPort("udp", n.Cfg.TunnelPort())
}

// withEphemeralPorts is an address with the ports that it leaves with instead: those that Linux gives to clients
// (net.ipv4.ip_local_port_range).
func withEphemeralPorts(a netip.Addr) string { return netip.AddrPortFrom(a, 32768).String() + "-60999" }

// Peer adds the host's way to the Pods of another node.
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
	if peer.Is6() != v6 || !n.Cfg.TransportSubnet(v6).Contains(peer) {
		return // the network between the nodes knows the way, or nobody does
	}
	own, _ := n.Cfg.Transport(v6)
	n.route(l, host.Route{Dst: cidr, Via: peer, Dev: n.Cfg.Uplink, Src: own})
}

// ExternalAddress adds the host's way to a load-balancer or external address of a Service.
func (n *Node) ExternalAddress(l *List, ip netip.Addr) {
	n.routeViaBridge(l, hostPrefix(ip))
	n.addToServiceSet(l, hostPrefix(ip))
}

// addToServiceSet keeps others from translating what goes to addresses that the bridge serves.
func (n *Node) addToServiceSet(l *List, addrs netip.Prefix) {
	e, err := host.NetEntry(setName(setServices, addrs.Addr().Is6()), addrs)
	Add(l, e, err)
}

// HealthPort has the host let health checks of a Service in: to the node's own addresses, and to those of the
// balancers, which the node need not have.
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
			if n.Cfg.ProxyAll && n.HasDSR() { // another Service may share the address, see dsrHost
				hook(l, family(ip.Is6()), "raw", "PREROUTING", chainRawIn)
				rule(l, ip.Is6(), "raw", chainRawIn, bandTracked, "-d %s %s -j RETURN", hostPrefix(ip), toPort("tcp", port))
			}
		}
	}
}

// NodePort adds what has the host send a NodePort on one of its addresses to the bridge.
func (n *Node) NodePort(l *List, node netip.Addr, proto uint8, port uint16) {
	e, err := host.PortEntry(setName(setNodePorts, node.Is6()), node, proto, port)
	Add(l, e, err)
}

// OwnExternal has the host send a port of an external address to the bridge, under the address that stands in for it:
// the kernel would deliver its own address to itself, and other ports may be those of a machine. Unlike
// NodePorts, which the bridge knows by their number, such ports are told apart by their addresses, so
// each has its own stand-in.
func (n *Node) OwnExternal(l *List, ip, virtual netip.Addr, proto uint8, port uint16) {
	v6 := ip.Is6()
	e, err := host.PortEntry(setName(setExternals, v6), ip, proto, port)
	Add(l, e, err)
	for _, chain := range []string{chainPrerouting, chainOutput} {
		rule(l, v6, "nat", chain, bandExternal, "-d %s -m set --match-set %s dst,dst -j DNAT --to-destination %s",
			hostPrefix(ip), setName(setExternals, v6), virtual)
	}
	n.StandInRoute(l, virtual)
	// A process of the node can only dial what the node has a route to.
	r, err := host.NewRoute(host.Route{Dst: hostPrefix(ip), Via: ServiceVIP(v6), Dev: n.Cfg.ToHost.Name, Onlink: true,
		Table: fallbackTable})
	Add(l, r, err)
	last, err := host.NewRule(host.Rule{Family: family(v6), Priority: priorityFallback, Table: fallbackTable})
	Add(l, last, err)
}

// StandInRoute adds the host's route to an address that stands in for an external one, see OwnExternal.
func (n *Node) StandInRoute(l *List, virtual netip.Addr) { n.routeViaBridge(l, hostPrefix(virtual)) }

// VirtualIPOf reads address and stand-in from a rule that OwnExternal made.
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

// EgressAddress adds the address itself, on the link that it is served on.
func (n *Node) EgressAddress(l *List, ip netip.Addr) {
	// A deprecated IPv6 address is never chosen as a source by itself: of two addresses on the link the
	// node's own must stay the one (RFC 6724, rule 3 before rule 8).
	a, err := host.NewAddress(host.Address{Prefix: hostPrefix(ip), Link: n.Cfg.Uplink, Deprecated: ip.Is6()})
	Add(l, a, err)
}
