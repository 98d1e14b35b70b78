package pipeline

import (
	"net/netip"

	"towtank/datapath/host"
)

// setDirect has the addresses whose connections pass the host in one direction only, see dsr.go.
const setDirect = "TOWTANK-DIRECT"

// addDSRHostRules keeps those connections out of the host's conntrack. It would call all packets after the SYN invalid, and
// many firewalls drop invalid packets. UDP has no such problem. Clients on other links than the uplink stay tracked,
// because the node may masquerade them. So do the node's own connections, and those that a Service sends to such an
// address: they come from a Pod or a virtual address.
func (n *Node) addDSRHostRules(l *List, v6 bool) {
	if !n.Cfg.ProxyAll || !n.HasDSR() {
		return
	}
	set := n.addDirectSet(l, v6)
	hook(l, family(v6), "raw", "PREROUTING", chainRawIn)
	rule(l, v6, "raw", chainRawIn, bandDirect, "-i %s ! -p udp -m set --match-set %s dst -j CT --notrack",
		n.Cfg.Uplink, set)
	rule(l, v6, "raw", chainRawIn, bandDirect,
		"! -d %s -i %s ! -p udp -m set --match-set %s src -m set ! --match-set %s dst "+
			"-m addrtype ! --dst-type LOCAL -j CT --notrack",
		virtualNet(v6), n.Cfg.ToHost.Name, set, setName(setPods, v6))
}

func (n *Node) addDirectSet(l *List, v6 bool) string {
	s, err := host.NewIPSet(host.IPSet{Name: setName(setDirect, v6), Type: host.SetNet, Family: family(v6)})
	Add(l, s, err)
	return s.Name
}

// DirectAddress applies dsrHost to an address that the host routes to the bridge without translating it.
func (n *Node) DirectAddress(l *List, ip netip.Addr) {
	e, err := host.NetEntry(n.addDirectSet(l, ip.Is6()), hostPrefix(ip))
	Add(l, e, err)
}

// ProxyNeighbour is the entry by which the node answers ARP or neighbour solicitations for an address from a pool.
func (n *Node) ProxyNeighbour(ip netip.Addr) host.Neighbour {
	return host.Neighbour{IP: ip, Link: n.Cfg.Uplink, Proxy: true, Proto: host.ProtoTowtank}
}

// ProxyAddress attracts the traffic for an address from a pool without putting it on a link. The host would deliver
// packets for its own address to itself unless it translated them, and translation needs to see the replies.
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
