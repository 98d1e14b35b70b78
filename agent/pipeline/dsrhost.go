package pipeline

import (
	"net/netip"

	"towtank/datapath/host"
)

// setDirect is the ipset of direct server return addresses, whose connections pass through the host in one direction
// only. See dsr.go.
const setDirect = "TOWTANK-DIRECT"

// addDSRHostRules adds the iptables rules that exempt direct server return connections from the host's conntrack. The
// host sees only one direction, so conntrack would treat all packets after the SYN as invalid, and many firewalls drop
// invalid packets. Nothing is added unless the setting proxyAll is on and HasDSR is true.
//
// The following traffic stays tracked:
//
//   - UDP, which has no such problem,
//   - clients on links other than the uplink and that of the InternalIP, because the node may masquerade them,
//   - the node's own connections,
//   - packets for an address that the node has got since the agent added it to the set, and
//   - connections from a Pod or a virtual address that a Service sends to a direct server return address.
func (n *Node) addDSRHostRules(l *List, v6 bool) {
	if !n.Cfg.ProxyAll || !n.HasDSR() {
		return
	}
	set := n.addDirectSet(l, v6)
	hook(l, family(v6), "raw", "PREROUTING", chainRawIn)
	toDirect := "-m set --match-set " + set + " dst -m addrtype ! --dst-type LOCAL"
	for _, device := range n.Cfg.Interfaces() {
		rule(l, v6, "raw", chainRawIn, bandDirect, "-i %s ! -p udp %s -j CT --notrack", device.Name, toDirect)
	}
	rule(l, v6, "raw", chainRawIn, bandDirect,
		"! -d %s -i %s ! -p udp -m set --match-set %s src -m set ! --match-set %s dst "+
			"-m addrtype ! --dst-type LOCAL -j CT --notrack",
		virtualNet(v6), n.Cfg.ToHost.Name, set, setName(setPods, v6))
	// Another Service may share the address and have its ports translated (see OwnExternal). The host cannot translate
	// the untracked ICMP errors about such a flow, so the flow takes the address's route to the bridge instead.
	rule(l, v6, "nat", chainPrerouting, bandRouted, "-p udp %s -j ACCEPT", toDirect)
}

func (n *Node) addDirectSet(l *List, v6 bool) string {
	s, err := host.NewIPSet(host.IPSet{Name: setName(setDirect, v6), Type: host.SetNet, Family: family(v6)})
	Add(l, s, err)
	return s.Name
}

// DirectAddress adds ip to the ipset of direct server return addresses, which are exempt from the host's conntrack. It
// is for an address that the host routes to the bridge without translating it.
func (n *Node) DirectAddress(l *List, ip netip.Addr) {
	e, err := host.NetEntry(n.addDirectSet(l, ip.Is6()), hostPrefix(ip))
	Add(l, e, err)
}

// DirectReplies lets the replies from the direct server return address ip pass a firewall that drops invalid packets.
// It is for an address that this node has, and so must track and translate. Conntrack finds a reply invalid if the
// request has entered the cluster at another node. The firewall of that node has already allowed the connection.
func (n *Node) DirectReplies(l *List, ip netip.Addr) {
	if !n.Cfg.HostRulesFirst { // the host accepts all packets from the bridge early
		return
	}
	hook(l, family(ip.Is6()), "filter", "FORWARD", chainForward)
	rule(l, ip.Is6(), "filter", chainForward, bandMasquerade, "-s %s -i %s -m conntrack --ctstate INVALID -j ACCEPT",
		hostPrefix(ip), n.Cfg.ToHost.Name)
}

// ProxyNeighbour returns the proxy neighbour entry with which the node answers ARP requests or neighbour solicitations
// for the address ip on the uplink. The address is a Service's address from an ExternalIPPool.
func (n *Node) ProxyNeighbour(ip netip.Addr) host.Neighbour {
	return host.Neighbour{IP: ip, Link: n.Cfg.Uplink, Proxy: true, Proto: host.ProtoTowtank}
}

// ProxyAddress adds the proxy neighbour entry and the sysctls that attract the traffic for a Service's address ip to
// this node, without assigning the address to a link. Direct server return needs that. The host would deliver packets
// for an assigned address locally unless it translated them, and translation needs to see the replies.
func (n *Node) ProxyAddress(l *List, ip netip.Addr) {
	proxy, err := host.NewNeighbour(n.ProxyNeighbour(ip))
	Add(l, proxy, err)
	protocol := "ipv4"
	if ip.Is6() {
		protocol = "ipv6"
		sysctl(l, "net.ipv6.conf.all.proxy_ndp", "1") // unicast solicitations ignore the link's own setting
	}
	sysctl(l, host.NeighbourSysctlName(protocol, n.Cfg.Uplink, "proxy_delay"), "0") // the default is up to 0.8 s
}
