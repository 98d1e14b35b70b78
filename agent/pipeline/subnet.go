package pipeline

import (
	"fmt"
	"net/netip"

	"towtank/datapath/cards"
	"towtank/datapath/host"
)

// Subnet is a network of Egress IPs that is separate from the nodes' own network.
type Subnet struct {
	Gateway netip.Addr
	Bits    int
	VLAN    uint16 // 0: untagged, on the uplink
	Table   uint32 // route table of the subnet on this node
	// Link is the network device that leads to the subnet, if the agent does not create that device. It is "" if the
	// subnet is on the agent's VLAN device or on the uplink.
	Link string
	// TunnelsByUplink is set if Link is not the uplink, although the tunnel packets for the addresses arrive there.
	TunnelsByUplink bool
}

// The range of route tables for Egress subnets. It has one table for each Egress IP that a node may hold, and lies
// between hostTable and fallbackTable.
const (
	FirstSubnetTable = hostTable + 1
	LastSubnetTable  = host.LastTable - 1
)

// IsSubnetTable reports whether the route table ID t is in the range that is reserved for the subnets of Egress IPs.
func IsSubnetTable(t uint32) bool {
	return t >= FirstSubnetTable && t <= LastSubnetTable
}

// prioritySubnet is the priority of the routing policy rules that select an Egress subnet's route table by the packet's
// Egress mark. Replies to Pods carry that mark too, but must use the Pod routes in hostTable. So these rules come after
// the rule for hostTable.
const prioritySubnet = priorityHost + 1

// subnetLink returns the name of the network device that leads to the Egress subnet s: s.Link if that is set, or else
// the VLAN device or the uplink.
func (n *Node) subnetLink(s *Subnet) string {
	if s.Link != "" {
		return s.Link
	}
	if s.VLAN == 0 {
		return n.Cfg.Uplink
	}
	return VLANLink(s.VLAN)
}

// VLANLink returns the name of the VLAN device that Egress subnets with this VLAN ID use.
func VLANLink(vlan uint16) string { return fmt.Sprintf("ext.%d", vlan) }

// SubnetAddress adds the Egress IP ip as an address on the device of the subnet s. If that device is Towtank's own VLAN
// device, it adds the device too. The address has no prefix route. Such a route would send all traffic for the subnet,
// even the node's own, from this address.
//
// An IPv4 address gets the subnet's prefix length only on Towtank's own VLAN device. On other devices it is a /32,
// because without promote_secondaries the kernel removes all addresses of a subnet together with the first one.
func (n *Node) SubnetAddress(l *List, ip netip.Addr, s *Subnet) {
	n.SubnetDevice(l, ip.Is6(), s)
	prefix := hostPrefix(ip)
	if ip.Is6() || (s.VLAN != 0 && s.Link == "") {
		prefix = netip.PrefixFrom(ip, s.Bits)
	}
	a, err := host.NewAddress(host.Address{
		Prefix: prefix, Link: n.subnetLink(s), NoPrefixRoute: true, Deprecated: ip.Is6(),
	})
	Add(l, a, err)
}

// SubnetDevice adds the VLAN device of the Egress subnet s. For IPv4, it also adds the sysctls and the rule that accept
// replies on this device, and the sysctl that keeps the device's other addresses when one is removed. It adds nothing
// if the subnet has no VLAN, or uses an existing device (s.Link).
func (n *Node) SubnetDevice(l *List, v6 bool, s *Subnet) {
	if s.VLAN == 0 || s.Link != "" {
		return
	}
	dev := n.subnetLink(s)
	link, err := host.NewLink(host.Link{
		Name: dev, Type: host.LinkVLAN, MTU: n.Cfg.UplinkMTU, VLANID: s.VLAN, Parent: n.Cfg.Uplink,
		Alias: host.AliasPrefix + "subnet",
	})
	Add(l, link, err)
	if !v6 {
		// The node may have no route of its own to the subnet, so any rp_filter would drop the replies. If rp_filter is
		// set for all devices, the connection mark makes the reverse lookup find this device.
		sysctl(l, host.SysctlName("ipv4", dev, "rp_filter"), "0")
		sysctl(l, host.SysctlName("ipv4", dev, "src_valid_mark"), "1")
		markRule(l, false, bandSave,
			"-i %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY -j CONNMARK --restore-mark "+
				"--nfmask %#x --ctmask %#x",
			dev, MarkMask, MarkMask)
		sysctl(l, host.SysctlName("ipv4", dev, "promote_secondaries"), "1")
	}
}

// SubnetRoutes adds the routes of the Egress subnet s to the subnet's own route table. It also adds the routing policy
// rules that select this table for packets with the given Egress mark or, unless s.TunnelsByUplink is set, with
// the source address ip.
func (n *Node) SubnetRoutes(l *List, ip netip.Addr, mark uint16, s *Subnet) {
	dev := n.subnetLink(s)
	v6 := ip.Is6()
	r, err := host.NewRoute(host.Route{Dst: netip.PrefixFrom(ip, s.Bits).Masked(), Dev: dev, Table: s.Table})
	Add(l, r, err)
	anywhere := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if v6 {
		anywhere = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	r, err = host.NewRoute(host.Route{Dst: anywhere, Via: s.Gateway, Dev: dev, Table: s.Table})
	Add(l, r, err)
	rule, err := host.NewRule(host.Rule{Family: family(v6), Priority: prioritySubnet, FwMark: uint32(mark),
		FwMask: MarkMask, Table: s.Table})
	Add(l, rule, err)
	if s.TunnelsByUplink {
		return // With the next rule, a strict rp_filter would drop the tunnel packets.
	}
	// This rule is for the node's own replies from ip. A strict rp_filter also needs it before the node answers ARP.
	rule, err = host.NewRule(host.Rule{
		Family: family(v6), Priority: prioritySubnet, From: hostPrefix(ip), Table: s.Table,
	})
	Add(l, rule, err)
}

// SubnetService adds the iptables rules that make replies from the load-balancer address ip leave by the subnet s, if
// the request arrived from that subnet. The rules set the given mark on the connection and its replies, which selects
// the subnet's route table (see SubnetRoutes). Selecting that table by the source address is not enough, because a
// reply gets ip as its source only after the host has routed it.
//
// Requests get the mark too, so that they pass a strict rp_filter. The rules clear it after routing, because it would
// otherwise select the SNAT rule of an Egress IP.
func (n *Node) SubnetService(l *List, ip netip.Addr, mark uint16, s *Subnet) {
	v6 := ip.Is6()
	dev := n.subnetLink(s)
	value := fmt.Sprintf("%#x/%#x", mark, MarkMask)
	request := fmt.Sprintf("-d %s -i %s", hostPrefix(ip), dev)
	markRule(l, v6, bandSave+20, "%s -j MARK --set-xmark %s", request, value)
	markRule(l, v6, bandSave+21,
		"%s -m conntrack --ctstate NEW -j CONNMARK --save-mark --nfmask %#x --ctmask %#[2]x", request, MarkMask)
	markRule(l, v6, bandSave+22, "! -i %s %s", dev, markReplies(value))
	hook(l, family(v6), "mangle", "FORWARD", chainForward)
	rule(l, v6, "mangle", chainForward, bandSave, "-i %s -m mark --mark %s -j MARK --set-xmark 0x0/%#x", dev, value,
		MarkMask)
}

// CardService replaces SubnetService for a load-balancer address on a second card. It marks the connection and its
// replies, but no request: kube-proxy may translate a request to another node's address, which the card's router cannot
// reach. The endpoint may also be a process of this node, whose replies pass OUTPUT instead of PREROUTING.
// AcceptService lets the requests pass a strict rp_filter.
func (n *Node) CardService(l *List, ip netip.Addr, mark uint16, card string) {
	v6 := ip.Is6()
	value := fmt.Sprintf("%#x/%#x", mark, MarkMask)
	markRule(l, v6, bandSave+21, "-d %s -i %s -m conntrack --ctstate NEW -j CONNMARK --set-xmark %s", hostPrefix(ip),
		card, value)
	markRule(l, v6, bandSave+22, "! -i %s %s", card, markReplies(value))
	hook(l, family(v6), "mangle", "OUTPUT", chainMarkOut)
	rule(l, v6, "mangle", chainMarkOut, bandSave, "%s", markReplies(value))
	if v6 {
		return
	}
	// If the uplink has a pool address too, its rp_filter reads the mark of another node's reply. That reverse lookup
	// must find the uplink's table (see acceptOn) before the subnet's. No packet from the card itself has the mark.
	lookup, err := host.NewRule(host.Rule{
		Family: host.V4, Priority: priorityHost, IIF: card, FwMark: uint32(mark), FwMask: MarkMask,
		Table: cards.FirstTable,
	})
	Add(l, lookup, err)
}

// markReplies returns the iptables text that gives replies the packet mark value, if their connection has that mark.
func markReplies(value string) string {
	return "-m connmark --mark " + value + " -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY " +
		"-j MARK --set-xmark " + value
}
