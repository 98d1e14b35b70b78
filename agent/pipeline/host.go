package pipeline

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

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
	chainNodeOnly    = "TOWTANK-NODE-ONLY"   // nat, filter; packets to the ports that only nodes may use
	chainSourcePort  = "TOWTANK-SOURCE-PORT" // nat; packets from such ports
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
	bandRouted     = 90  // nat: leave UDP to a direct server return address untranslated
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

// toPort returns the iptables match for a protocol and any of the given destination ports.
func toPort(proto string, ports ...uint16) string {
	return fmt.Sprintf("-p %s -m multiport --dports %s", proto, portList(ports))
}

// fromPort is like toPort, for source ports.
func fromPort(proto string, ports ...uint16) string {
	return fmt.Sprintf("-p %s -m multiport --sports %s", proto, portList(ports))
}

func portList(ports []uint16) string {
	var texts []string
	for _, port := range ports {
		texts = append(texts, strconv.Itoa(int(port)))
	}
	return strings.Join(texts, ",")
}

// declareChain adds the named chain to an iptables table.
func declareChain(l *List, f host.Family, table, name string) {
	c, err := host.NewChain(f, table, name)
	Add(l, c, err)
}

// hook adds the named chain to an iptables table, together with a jump to it from the given built-in chain, such as
// PREROUTING.
func hook(l *List, f host.Family, table, builtin, name string) { hookAt(l, f, table, builtin, name, 0) }

func hookAt(l *List, f host.Family, table, builtin, name string, priority int) {
	declareChain(l, f, table, name)
	jump, err := host.NewJump(f, table, builtin, name, priority)
	Add(l, jump, err)
}

func sysctl(l *List, name, value string) {
	s, err := host.NewSysctl(host.Sysctl{Name: name, Value: value})
	Add(l, s, err)
}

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
	n.addForwardRules(l, podCIDR)
	n.acceptVirtualSources(l, v6)
	if n.Cfg.HasTunnel() {
		rule(l, v6, "filter", chainInput, bandFrequent, "! -i %s %s -j ACCEPT", n.Cfg.ToHost.Name,
			toPort("udp", n.Cfg.TunnelPort()))
	}
	n.protectNodeOnlyPorts(l, v6)
	n.untrackIncoming(l, v6)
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
