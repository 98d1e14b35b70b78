package pipeline

import (
	"fmt"
	"net/netip"

	"towtank/datapath/host"
)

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
	n.routeViaBridgeIn(l, fallbackTable, hostPrefix(ip))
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
