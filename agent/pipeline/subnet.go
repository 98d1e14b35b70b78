package pipeline

import (
	"fmt"
	"net/netip"

	"towtank/datapath/host"
)

// Subnet is a network of Egress IPs other than the nodes' own.
type Subnet struct {
	Gateway netip.Addr
	Bits    int
	VLAN    uint16 // 0: untagged, on the uplink
	Table   uint32 // route table of the subnet on this node
	Link    string // where somebody else put the address, "" if it is on the device of the subnet or on the uplink
}

// Route tables of Egress subnets: as many as a node may have Egress IPs. They are between hostTable and fallbackTable.
const (
	FirstSubnetTable = hostTable + 1
	LastSubnetTable  = host.LastTable - 1
)

// IsSubnetTable reports whether a route table may be one of an Egress subnet.
func IsSubnetTable(t uint32) bool {
	return t >= FirstSubnetTable && t <= LastSubnetTable
}

// prioritySubnet is where the policy rules of Egress subnets are: they choose by the mark, which answers to Pods have,
// too.
const prioritySubnet = priorityHost + 1

// subnetLink returns the device that leads to the subnet.
func (n *Node) subnetLink(s *Subnet) string {
	if s.Link != "" {
		return s.Link
	}
	if s.VLAN == 0 {
		return n.Cfg.Uplink
	}
	return VLANLink(s.VLAN)
}

// VLANLink names the device of the Egress subnets with a VLAN.
func VLANLink(vlan uint16) string { return fmt.Sprintf("ext.%d", vlan) }

// SubnetAddress adds an Egress IP of a subnet, and its device. The kernel makes no route of the address: by that
// whatever goes to the subnet would leave here, with this address, the node's own traffic too. Only on a device of its
// own does it have the subnet's length: with the first IPv4 address of a subnet the kernel takes away the others,
// unless told not to.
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

// SubnetDevice adds the device of a subnet with a VLAN, and the settings that keep the other addresses when one goes,
// and that accept answers by this way. There is none to add where somebody else's device leads to the subnet.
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
		// The node need not have a way of its own to the subnet: by any filter it would take no answers then.
		// Where the node has one for all devices, the mark of the connection leads back to this one.
		sysctl(l, host.SysctlName("ipv4", dev, "rp_filter"), "0")
		sysctl(l, host.SysctlName("ipv4", dev, "src_valid_mark"), "1")
		markRule(l, false, bandSave,
			"-i %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY -j CONNMARK --restore-mark --nfmask %#x --ctmask %#x",
			dev, MarkMask, MarkMask)
		sysctl(l, host.SysctlName("ipv4", dev, "promote_secondaries"), "1")
	}
}

// SubnetRoutes adds the routes of a subnet's table, and the rule that sends an Egress IP's traffic there.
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
	// What the node itself answers in the name of the address. A strict rp_filter looks here, too, before it answers
	// ARP.
	rule, err = host.NewRule(host.Rule{Family: family(v6), Priority: prioritySubnet, From: hostPrefix(ip), Table: s.Table})
	Add(l, rule, err)
}

// SubnetService has the replies of a load-balancer IP leave by its subnet, if the request came that way. The rule for
// the source address is not enough, because the host has translated that address when it looks for a route. Requests
// have the mark only while they are routed, for a strict rp_filter; later it would select a source address.
func (n *Node) SubnetService(l *List, ip netip.Addr, mark uint16, s *Subnet) {
	v6 := ip.Is6()
	dev := n.subnetLink(s)
	value := fmt.Sprintf("%#x/%#x", mark, MarkMask)
	request := fmt.Sprintf("-d %s -i %s", hostPrefix(ip), dev)
	markRule(l, v6, bandSave+20, "%s -j MARK --set-xmark %s", request, value)
	markRule(l, v6, bandSave+21,
		"%s -m conntrack --ctstate NEW -j CONNMARK --save-mark --nfmask %#x --ctmask %#[2]x", request, MarkMask)
	markRule(l, v6, bandSave+22,
		"! -i %s -m connmark --mark %s -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY "+
			"-j MARK --set-xmark %[2]s",
		dev, value)
	hook(l, family(v6), "mangle", "FORWARD", chainForward)
	rule(l, v6, "mangle", chainForward, bandSave, "-i %s -m mark --mark %s -j MARK --set-xmark 0x0/%#x", dev, value,
		MarkMask)
}
