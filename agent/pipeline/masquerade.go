package pipeline

import (
	"fmt"
	"net/netip"
)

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
	// Replies to these source ports would not be translated back.
	for _, group := range n.portsOf(nodeTraffic{tunnel: true, gossip: true}) {
		declareChain(l, family(v6), "nat", chainSourcePort)
		rule(l, v6, "nat", chainPostrouting, bandMasquerade-40, "%s -j %s", fromPort(group.proto, group.ports...),
			chainSourcePort)
		rule(l, v6, "nat", chainSourcePort, bandMasquerade+offset, "-s %s -o %s -p %s %s-j SNAT --to-source %s", src,
			device, group.proto, match, withEphemeralPorts(own))
	}
	rule(l, v6, "nat", chainPostrouting, bandMasquerade-20+offset, "-s %s -o %s %s-j SNAT --to-source %s", src,
		device, match, own)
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
