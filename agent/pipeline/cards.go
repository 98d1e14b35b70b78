package pipeline

import (
	"fmt"
	"net/netip"

	"towtank/datapath"
	"towtank/datapath/cards"
	"towtank/datapath/host"
)

// A strict rp_filter drops a packet unless the route back to its source uses the device on which the packet arrived.
// The packets for a pool address arrive on the card of its subnet, wherever the node's routes lead. So these packets
// get a mark for the time of the route lookup, and the mark selects a table in which all routes use that card:
//
//	card ──▶ mangle PREROUTING sets the card's mark ──▶ routing ──▶ mangle FORWARD or INPUT clears the mark
//	                                                      └─ reverse lookup: rule 117 ──▶ default dev CARD
//
// The filter stays strict for all other packets. IPv6 has no rp_filter.

func markOfCard(c cards.Card) uint32 { return uint32(MarkMask - c.Number) }

// CardAddress adds the pool address ip as an address of the named link.
func (n *Node) CardAddress(l *List, ip netip.Addr, link string) {
	// The kernel does not choose a deprecated IPv6 address as a source, so the node's own address remains the default
	// source on the link (RFC 6724, rule 3 before rule 8).
	a, err := host.NewAddress(host.Address{Prefix: hostPrefix(ip), Link: link, Deprecated: ip.Is6()})
	Add(l, a, err)
}

// CardRoute adds a copy of the route r of other software to the route table of an Egress subnet.
func (n *Node) CardRoute(l *List, r datapath.LinkRoute, table uint32) {
	// The original shows that the router is on the link, so the copy needs no route to that router.
	isOnlink := r.Onlink || r.Router.Is4()
	route, err := host.NewRoute(host.Route{Dst: r.Dst, Via: r.Router, Dev: r.Link, Onlink: isOnlink, Table: table})
	Add(l, route, err)
}

// AcceptEgress lets the IPv4 packets for Egress IPs pass the rp_filter of the card c. These are the replies to Pods,
// and the tunnel packets of nodes in other subnets, which cannot use the route of ThroughHolder.
func (n *Node) AcceptEgress(l *List, c cards.Card) {
	n.acceptOn(l, c, fmt.Sprintf(
		"-i %s -m connmark ! --mark 0x0/%#x -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY",
		c.Link, MarkMask))
	if subnet := n.Cfg.TransportSubnet(false); n.Cfg.HasTunnel() && c.Link != n.Cfg.Uplink && subnet.IsValid() {
		n.acceptOn(l, c, fmt.Sprintf("! -s %s -i %s %s -m set --match-set %s src", subnet, c.Link,
			toPort("udp", n.Cfg.TunnelPort()), setNodes))
	}
}

// AcceptService lets the packets for the IPv4 load-balancer address ip pass the rp_filter of the card c.
func (n *Node) AcceptService(l *List, c cards.Card, ip netip.Addr) {
	n.acceptOn(l, c, fmt.Sprintf("-d %s -i %s", hostPrefix(ip), c.Link))
}

// acceptOn lets the packets that the iptables text match selects pass the rp_filter of the card c.
func (n *Node) acceptOn(l *List, c cards.Card, match string) {
	value := fmt.Sprintf("%#x/%#x", markOfCard(c), MarkMask)
	markRule(l, false, bandSave+15, "%s -j MARK --set-xmark %s", match, value)
	for _, at := range []struct{ builtin, chain string }{{"FORWARD", chainForward}, {"INPUT", chainInput}} {
		hook(l, host.V4, "mangle", at.builtin, at.chain)
		rule(l, false, "mangle", at.chain, bandSave, "-i %s -m mark --mark %s -j MARK --set-xmark 0x0/%#x", c.Link,
			value, MarkMask)
	}
	sysctl(l, host.SysctlName("ipv4", c.Link, "src_valid_mark"), "1")

	table := uint32(cards.FirstTable + c.Number)
	r, err := host.NewRoute(host.Route{Dst: netip.PrefixFrom(netip.IPv4Unspecified(), 0), Dev: c.Link, Table: table})
	Add(l, r, err)
	// In the reverse lookup, iif is the device by which the packet will leave. In the lookup of its destination, iif is
	// the card, so that lookup never uses the table.
	for _, next := range []string{n.Cfg.ToHost.Name, "lo", n.Cfg.Uplink} {
		if next != c.Link {
			lookup, err := host.NewRule(host.Rule{
				Family: host.V4, Priority: prioritySubnet, IIF: next, FwMark: markOfCard(c), FwMask: MarkMask, Table: table,
			})
			Add(l, lookup, err)
		}
	}
}

// metricHolder ranks the route of ThroughHolder behind the route that a Service may have for the same address.
const metricHolder = 2048

// ThroughHolder adds a route that sends the tunnel packets for the Egress IP ip to the transport address of its holder,
// which must be in this node's subnet. The packets then stay out of the network of the holder's card, which this node
// may not reach at all.
func (n *Node) ThroughHolder(l *List, ip, holder netip.Addr) {
	r, err := host.NewRoute(n.HolderRoute(ip, holder))
	Add(l, r, err)
}

// HolderRoute returns the route of ThroughHolder. Its key does not depend on holder.
func (n *Node) HolderRoute(ip, holder netip.Addr) host.Route {
	own, _ := n.Cfg.Transport(ip.Is6())
	r := host.Route{
		Dst: hostPrefix(ip), Via: holder, Dev: n.Cfg.Uplink, Src: own, Table: hostTable, Metric: metricHolder,
	}
	if n.MarkInMAC {
		r.Table = host.TableMain // The userspace datapath routes tunnel packets itself, and ignores policy rules.
	}
	return r
}
