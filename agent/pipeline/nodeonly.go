package pipeline

import (
	"fmt"

	"towtank/agent/config"
)

// portGroup is a list of ports of one protocol, which one iptables rule can match.
type portGroup struct {
	proto string
	ports []uint16
}

// nodeTraffic selects kinds of traffic between nodes.
type nodeTraffic struct{ tunnel, gossip, wireGuard bool }

// portsOf returns the ports of the selected traffic, as far as the node has that traffic. It leaves out a protocol
// without ports.
func (n *Node) portsOf(traffic nodeTraffic) (groups []portGroup) {
	var udp []uint16
	if traffic.tunnel && n.Cfg.HasTunnel() {
		udp = append(udp, n.Cfg.TunnelPort())
	}
	if port := n.Cfg.GossipPort; traffic.gossip && port != 0 {
		udp = append(udp, port)
		groups = append(groups, portGroup{"tcp", []uint16{port}})
	}
	if traffic.wireGuard && n.Cfg.Encrypts() {
		udp = append(udp, config.WireGuardPort)
	}
	if len(udp) > 0 {
		groups = append(groups, portGroup{"udp", udp})
	}
	return groups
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
//
// Most of the rules are in chainNodeOnly, so that other packets pass only the jumps to it.
func (n *Node) protectNodeOnlyPorts(l *List, v6 bool) {
	groups := n.portsOf(nodeTraffic{tunnel: true, gossip: true, wireGuard: true})
	if len(groups) == 0 {
		return
	}
	gateway, nodes := n.Cfg.ToHost.Name, setName(setNodes, v6)
	for _, group := range groups {
		ports := toPort(group.proto, group.ports...)
		rule(l, v6, "filter", chainInput, bandNodes, "-i %s -m conntrack --ctstate NEW %s -j DROP", gateway, ports)
		rule(l, v6, "filter", chainInput, bandOurs, "%s -j ACCEPT", ports)
		rule(l, v6, "filter", chainForward, bandNodes, "-i %s %s -j %s", gateway, ports, chainNodeOnly)
		rule(l, v6, "nat", chainPrerouting, bandNodes, "%s -j %s", ports, chainNodeOnly)
		rule(l, v6, "nat", chainOutput, bandNodes, "%s -m set --match-set %s dst -j ACCEPT", ports, nodes)
	}
	declareChain(l, family(v6), "filter", chainNodeOnly)
	for _, src := range podSourceMatches(v6) {
		rule(l, v6, "filter", chainNodeOnly, bandNodes,
			"-m conntrack --ctstate NEW %s -m set ! --match-set %s dst -j DROP", src, setName(setPods, v6))
	}
	declareChain(l, family(v6), "nat", chainNodeOnly)
	rule(l, v6, "nat", chainNodeOnly, bandNodes, "-m addrtype --dst-type LOCAL -j ACCEPT")
	rule(l, v6, "nat", chainNodeOnly, bandNodes, "-m set --match-set %s src -j ACCEPT", nodes)
}

// untrackIncoming adds the iptables rules that exempt incoming tunnel and gossip packets from conntrack, if
// untrackTunnels and untrackGossip do that for the outgoing ones.
func (n *Node) untrackIncoming(l *List, v6 bool) {
	own, hasAddress := n.Cfg.Transport(v6)
	untracked := nodeTraffic{tunnel: n.Cfg.HasTunnel() && !n.MarkInMAC, gossip: n.Cfg.UntrackedGossip}
	untrack := func(match string) {
		hook(l, family(v6), "raw", "PREROUTING", chainRawIn)
		rule(l, v6, "raw", chainRawIn, bandUntracked, "! -i %s %s -j CT --notrack", n.Cfg.ToHost.Name, match)
	}
	otherAddress := ""
	if hasAddress {
		for _, group := range n.portsOf(untracked) {
			untrack(fmt.Sprintf("-d %s %s", own, toPort(group.proto, group.ports...)))
		}
		otherAddress = fmt.Sprintf("! -d %s ", own)
	}
	if untracked.tunnel { // tunnels also lead to Egress IPs; the match addrtype costs a route lookup
		untrack(otherAddress + toPort("udp", n.Cfg.TunnelPort()) + " -m addrtype --dst-type LOCAL")
	}
}

// untrackTunnels adds the iptables rules that exempt the outgoing tunnel packets of the kernel datapath from conntrack.
// Each Pod connection has its own outer source port, and would otherwise take two more entries. Packets that pass
// through the gateway port are not tunnel packets, and stay tracked.
func (n *Node) untrackTunnels(l *List, v6 bool) {
	if !n.Cfg.HasTunnel() || n.MarkInMAC {
		return
	}
	gateway, port := n.Cfg.ToHost.Name, toPort("udp", n.Cfg.TunnelPort())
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

// untrackGossip adds the iptables rules that exempt this node's outgoing gossip from conntrack, and so from all NAT.
// It is used if Config.UntrackedGossip is set. Unlike the rules of protectNodeOnlyPorts, these rules also prevent NAT
// by other nftables tables, such as kube-proxy's. The TCP connections that the agent opens stay tracked, because a
// firewall would otherwise drop their replies.
func (n *Node) untrackGossip(l *List, v6 bool) {
	own, ok := n.Cfg.Transport(v6)
	if !ok || n.Cfg.GossipPort == 0 {
		return
	}
	hook(l, family(v6), "raw", "OUTPUT", chainRawOut)
	hook(l, family(v6), "filter", "OUTPUT", chainFilterOut)
	for _, proto := range []string{"tcp", "udp"} {
		from := fmt.Sprintf("-s %s ! -o lo %s", hostPrefix(own), fromPort(proto, n.Cfg.GossipPort))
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
