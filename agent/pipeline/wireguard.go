package pipeline

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/agent/state"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// Encryption puts the tunnel inside WireGuard. The flows only add a mark, by which the host routes the tunnel's
// packets:
//
//	flow sets the mark ──▶ rule 114 ──▶ PEER/32 dev towtank-wg ──▶ WireGuard ──▶ uplink
//	                          │ no such route
//	                          └──▶ preferred: the main table, unencrypted    required: rule 115, a blackhole
//
//	uplink ──▶ WireGuard ──▶ iptables sets the mark ──▶ tunnel port ──▶ Classifier clears the mark
//
// If encryption is required, each direction has two independent safeguards. Outgoing packets meet the blackhole and an
// iptables rule. Incoming packets meet an iptables rule, and a flow that drops them unless they have the mark. A packet
// for a Pod that the node does not know never reaches the tunnel, so it has two safeguards of its own (see
// dropUnknownPods).

// WireGuardLink is the name of the node's WireGuard device.
const WireGuardLink = "towtank-wg"

const (
	// encryptedBit is the bit of the packet mark that tunnel packets have on their way to and from WireGuard.
	encryptedBit = 30

	priorityEncrypted = priorityHost - 2
	priorityBlackhole = priorityHost - 1

	// metricUnknownPods ranks a blackhole behind the route to a Pod CIDR with the same prefix.
	metricUnknownPods = 4096

	chainEncrypted = "TOWTANK-ENCRYPTED" // mangle
	bandEncrypted  = 10

	// keepaliveSeconds is the WireGuard keepalive interval. Keepalives maintain a session to every peer, so that a
	// missing handshake means a fault and not a lack of traffic. The interval is below 15 s because, if only the
	// responder sends keepalives, the initiator renews a session only on a packet in the session's last 15 s.
	keepaliveSeconds = 10
)

// wireGuardAddress is the address of the WireGuard device. It is needed only because a loose rp_filter acts like a
// strict one on a device without an address.
var wireGuardAddress = netip.MustParsePrefix("169.254.0.251/32")

var encryptedMark = of.PktMark.Range(encryptedBit, encryptedBit)

// withEncryptionMark returns the given actions. If cfg enables encryption, it prepends an action that sets the
// encryption bit of the packet mark to value, which is 0 or 1. The host routes tunnel packets with that bit through
// WireGuard.
func withEncryptionMark(cfg *config.Config, value uint64, then ...of.Action) []of.Action {
	if !cfg.Encrypts() {
		return then
	}
	return append([]of.Action{encryptedMark.Set(value)}, then...)
}

// RefuseOn returns the packet-out actions that send a TCP reset or an ICMP error back to the sender, as Refuse does. If
// the response goes into a tunnel (peer is valid) and cfg enables encryption, the actions also mark it for WireGuard.
func RefuseOn(cfg *config.Config, peer netip.Addr) []of.Action {
	if !peer.IsValid() {
		return Refuse(peer)
	}
	return withEncryptionMark(cfg, 1, Refuse(peer)...)
}

func (n *Node) requiresEncryption() bool { return n.Cfg.Encryption == config.EncryptionRequired }

// dropUnencrypted adds the flow that drops tunnel packets which did not come out of WireGuard, if encryption is
// required. Packets that the agent re-injects are exempt, because they have passed this check before.
func (n *Node) dropUnencrypted(l *List, c uint64) {
	if n.requiresEncryption() {
		flow(l, c, TableClassifier, 220, terms(of.InPortIs(n.TUN), encryptedMark.Is(0), regHandled.Is(0)))
	}
}

// WireGuard adds the WireGuard device, and the routing and iptables rules for its traffic. If encryption is off, the
// device only receives.
func (n *Node) WireGuard(l *List) {
	// With the uplink's MTU, the device accepts the large packets of Pods that were created before encryption was
	// enabled. Linux then fragments the encrypted packet.
	link, err := host.NewLink(host.Link{
		Name: WireGuardLink, Type: host.LinkWireGuard, MTU: n.Cfg.UplinkMTU, Port: config.WireGuardPort,
		Alias: host.AliasPrefix + "encryption",
	})
	Add(l, link, err)
	address, err := host.NewAddress(host.Address{Prefix: wireGuardAddress, Link: WireGuardLink})
	Add(l, address, err)
	sysctl(l, host.SysctlName("ipv4", WireGuardLink, "rp_filter"), "2")
	for _, v6 := range []bool{false, true} {
		_, pods := n.Cfg.Gateway(v6)
		if _, transport := n.Cfg.Transport(v6); pods || transport {
			n.wireGuardRouting(l, v6)
			n.wireGuardFilter(l, v6)
			n.dropUnknownPods(l, v6)
			n.dropForgedPods(l, v6)
		}
	}
}

// dropUnknownPods adds a blackhole route and a DROP rule for the cluster CIDRs, if encryption is required. They keep
// packets for a Pod from taking the default route while this node does not yet know the Pod's Node or IPPool address.
// The host routes every such packet, whether a Pod, the node or kube-proxy has sent it.
func (n *Node) dropUnknownPods(l *List, v6 bool) {
	for _, cidr := range n.Cfg.ClusterCIDRs {
		if !n.requiresEncryption() || cidr.Addr().Is6() != v6 {
			continue
		}
		// Gateway adds the same rule, but only while the gateway's link exists.
		lookup, err := host.NewRule(host.Rule{Family: family(v6), Priority: priorityHost, Table: hostTable})
		Add(l, lookup, err)
		n.route(l, host.Route{Type: host.RouteBlackhole, Dst: cidr, Metric: metricUnknownPods})
		rule(l, v6, "mangle", chainEncrypted, bandEncrypted+2, "-d %s ! -o %s -m addrtype ! --dst-type LOCAL -j DROP",
			cidr.Masked(), n.Cfg.ToHost.Name)
	}
}

// isBlackholed reports whether a route of dropUnknownPods covers the address.
func (n *Node) isBlackholed(ip netip.Addr) bool {
	contains := func(cidr netip.Prefix) bool { return cidr.Contains(ip) }
	return n.requiresEncryption() && slices.ContainsFunc(n.Cfg.ClusterCIDRs, contains)
}

// dropForgedPods adds the iptables rules that drop forwarded packets with a source address in the cluster CIDRs, unless
// they come from the bridge. It adds them only if encryption is required. Such packets are forged, because the Pods of
// other nodes reach this node through the tunnel, or with a translated source. The rules are in the mangle table, so
// they run before kube-proxy's filter rules can accept a packet.
func (n *Node) dropForgedPods(l *List, v6 bool) {
	for _, cidr := range n.Cfg.ClusterCIDRs {
		if n.requiresEncryption() && cidr.Addr().Is6() == v6 {
			hook(l, family(v6), "mangle", "FORWARD", chainForward)
			rule(l, v6, "mangle", chainForward, bandEncrypted,
				"-s %s ! -i %s -j DROP", cidr.Masked(), n.Cfg.ToHost.Name)
		}
	}
}

func (n *Node) wireGuardRouting(l *List, v6 bool) {
	policy := func(r host.Rule) {
		r.Family = family(v6)
		o, err := host.NewRule(r)
		Add(l, o, err)
	}
	anywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if v6 {
		anywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	blackhole, err := host.NewRoute(host.Route{Type: host.RouteBlackhole, Dst: anywhere, Table: host.BlackholeTable})
	Add(l, blackhole, err)
	// A decrypted packet for an Egress IP that has moved away would be forwarded to the uplink.
	policy(host.Rule{Priority: priorityBlackhole, IIF: WireGuardLink, Table: host.BlackholeTable})
	marked := host.Rule{IIF: "lo", FwMark: 1 << encryptedBit, FwMask: 1 << encryptedBit}
	if n.Cfg.Encrypts() {
		marked.Priority = priorityEncrypted
		marked.Table = host.WireGuardTable
		policy(marked)
	}
	if n.requiresEncryption() {
		marked.Priority = priorityBlackhole
		marked.Table = host.BlackholeTable
		policy(marked)
	}
}

func (n *Node) wireGuardFilter(l *List, v6 bool) {
	f := family(v6)
	tunnel := toPort("udp", n.Cfg.TunnelPort())
	// WireGuard's packets are not tracked, so nothing translates them. A client's reply never has that port at both
	// ends.
	port := toPort("udp", config.WireGuardPort)
	both := fmt.Sprintf("%s -m multiport --sports %d", port, config.WireGuardPort)
	hook(l, f, "raw", "PREROUTING", chainRawIn)
	rule(l, v6, "raw", chainRawIn, bandUntracked, "! -i %s %s -j CT --notrack", n.Cfg.ToHost.Name, both)
	hook(l, f, "raw", "OUTPUT", chainRawOut)
	rule(l, v6, "raw", chainRawOut, bandUntracked, "! -o %s %s -j CT --notrack", n.Cfg.ToHost.Name, both)
	hook(l, f, "filter", "INPUT", chainInput)
	rule(l, v6, "filter", chainInput, bandOurs, "%s -j ACCEPT", port)
	hook(l, f, "filter", "OUTPUT", chainFilterOut)
	rule(l, v6, "filter", chainFilterOut, bandOurs, "%s -m conntrack --ctstate UNTRACKED -j ACCEPT", port)
	// While the tunnel port is closed, the kernel answers a decrypted packet with an error that quotes it. Tunnel
	// packets are not tracked, so these errors belong to no connection.
	unreachable := "-p icmp -m icmp --icmp-type 3"
	if v6 {
		unreachable = "-p ipv6-icmp -m icmp6 --icmpv6-type 1"
	}
	rule(l, v6, "filter", chainFilterOut, bandEncrypted, "! -o %s %s -m conntrack --ctstate INVALID,UNTRACKED -j DROP",
		n.Cfg.ToHost.Name, unreachable)
	if !n.Cfg.Encrypts() {
		return
	}
	markRule(l, v6, bandEncrypted, "-i %s -j MARK --set-xmark %#x/%#[2]x", WireGuardLink,
		1<<encryptedBit)
	// The second safeguard against forwarding decrypted packets. The first is a routing policy rule.
	markRule(l, v6, bandEncrypted, "-i %s -m addrtype ! --dst-type LOCAL -j DROP", WireGuardLink)
	if !n.requiresEncryption() {
		return
	}
	rule(l, v6, "filter", chainInput, bandEncrypted, "! -i %s %s -j DROP", WireGuardLink, tunnel)
	// Only POSTROUTING sees the final device of a packet whose mark another program has changed.
	hook(l, f, "mangle", "POSTROUTING", chainEncrypted)
	// Any process can bind a socket to the device, but it needs a capability to set the mark.
	rule(l, v6, "mangle", chainEncrypted, bandEncrypted, "-o %s -m mark --mark %#x/%#[2]x -j RETURN", WireGuardLink,
		1<<encryptedBit)
	rule(l, v6, "mangle", chainEncrypted, bandEncrypted+1, "! -o %s %s -m addrtype --src-type LOCAL -j DROP",
		n.Cfg.ToHost.Name, tunnel)
}

// EncryptTo adds a WireGuard peer, and makes the given address one of the peer's allowed IPs, so that the node accepts
// the peer's packets from that address. It also adds the route that encrypts tunnel packets to the address. With
// required encryption, the route always exists. With preferred encryption, the route exists only while the peer has a
// live session. EncryptTo adds nothing if this node has no transport address in the IP family of the address.
func (n *Node) EncryptTo(l *List, a netip.Addr, peer state.WireGuardPeer) {
	own, ok := n.Cfg.Transport(a.Is6())
	if !ok {
		return
	}
	p, err := host.NewWireGuardPeer(host.WireGuardPeer{
		PublicKey: peer.PublicKey, Link: WireGuardLink, KeepaliveSeconds: keepaliveSeconds,
		Endpoint: netip.AddrPortFrom(peer.Endpoint, config.WireGuardPort),
	})
	Add(l, p, err)
	prefix := hostPrefix(a)
	allowed, err := host.NewAllowedIP(host.AllowedIP{Prefix: prefix, Link: WireGuardLink, PublicKey: peer.PublicKey})
	Add(l, allowed, err)
	// A session shows that the peer has this node's key too. Until then, preferred mode sends unencrypted packets
	// rather than lose them.
	if n.requiresEncryption() || (n.Cfg.Encrypts() && peer.Live) {
		r, err := host.NewRoute(host.Route{Dst: prefix, Dev: WireGuardLink, Src: own, Table: host.WireGuardTable})
		Add(l, r, err)
	}
}
