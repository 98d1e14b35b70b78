package sim

import (
	"fmt"
	"net/netip"
	"strings"
)

// ClusterCIDR returns the IPv6 or IPv4 network that contains the default Pod CIDRs of the first 255 nodes.
func ClusterCIDR(v6 bool) netip.Prefix {
	if v6 {
		return netip.MustParsePrefix("fd00:10::/32")
	}
	return netip.MustParsePrefix("10.10.0.0/16")
}

// plainNetwork returns the CNI configuration of a node without an agent: the reference plugins ptp and host-local.
func (n *Node) plainNetwork() string {
	var ranges, routes []string
	for _, cidr := range n.podCIDRs {
		ranges = append(ranges, fmt.Sprintf(`[{"subnet":%q}]`, cidr))
		routes = append(routes, fmt.Sprintf(`{"dst":%q}`, netip.PrefixFrom(cidr.Addr(), 0).Masked()))
	}
	return fmt.Sprintf(`{"cniVersion":"1.0.0","name":"plain","type":"ptp",`+
		`"ipam":{"type":"host-local","ranges":[%s],"routes":[%s]}}`, strings.Join(ranges, ","),
		strings.Join(routes, ","))
}

// addPlainRoutes connects the Pods of nodes without an agent, as kind's default network does. Each node gets a route to
// the Pod CIDRs of every other node, and masquerades traffic that leaves the cluster.
func (w *World) addPlainRoutes() {
	for _, n := range w.nodeOrder {
		if !n.up {
			continue
		}
		commands := []string{"sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"}
		for _, own := range n.podCIDRs {
			tool := "iptables"
			if own.Addr().Is6() {
				tool = "ip6tables"
			}
			rule := fmt.Sprintf("POSTROUTING -s %s ! -d %s -j MASQUERADE", own, ClusterCIDR(own.Addr().Is6()))
			if _, err := n.ns.Exec(tool + " -t nat -C " + rule); err != nil {
				commands = append(commands, tool+" -t nat -A "+rule)
			}
		}
		for _, other := range w.nodeOrder {
			for _, cidr := range other.podCIDRs {
				if via := other.transport(cidr.Addr().Is6()); other != n {
					commands = append(commands, fmt.Sprintf("%s route replace %s via %s", ipCommand(via), cidr, via))
				}
			}
		}
		for _, c := range commands {
			if _, err := n.ns.Exec(c); err != nil {
				w.reportProblem(err.Error())
			}
		}
	}
}
