package pipeline

import (
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/datapath"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// EgressIP adds the flow for the Egress IP ip, which this node holds. The flow sets the given packet mark on the
// packets that other nodes tunnel to that address. In hybrid mode, EgressIP also adds the rules that return the replies
// through the tunnel.
//
// A node without a tunnel gets the flow too, although no packet matches it there. A takeover waits for this flow (see
// the type phase in package egress), so a node whose writes to the switch fail leaves the address to another node.
func (n *Node) EgressIP(l *List, unit string, ip netip.Addr, mark uint16) {
	c := Cookie(CookieEgressIP, unit)
	tunnelled := terms(of.IPFamily(ip.Is6()), tunDst(ip).IsAddr(ip), regSource.Is(fromTunnel))
	flow(l, c, TableEgressMark, 200, tunnelled, n.markActions(mark)...)
	if n.Cfg.TrafficMode == config.Hybrid {
		n.repliesByTunnel(l, ip)
	}
}

// replyMark and replyTable are a packet mark and a route table for the traffic mode Hybrid. On the node that holds an
// Egress IP, they send the replies for a remote Pod back through the tunnel, even if the host has a direct route to the
// Pod. Encryption uses the same mark and table, but cannot be on in hybrid mode.
//
// If the replies took the direct route, the host of the Pod's node would see only the replies, and would track them as
// a new connection. That conntrack entry would clash with the connection's SNAT entry if the Egress IP moves to or from
// the Pod's node.
const (
	replyMark  = 1 << encryptedBit
	replyTable = host.WireGuardTable
)

func (n *Node) repliesByTunnel(l *List, ip netip.Addr) {
	markRule(l, ip.Is6(), bandSave+30,
		"! -i %s -m connmark ! --mark 0x0/%#x -m conntrack --ctstate RELATED,ESTABLISHED --ctdir REPLY "+
			"-j MARK --set-xmark %#x/%#[3]x", n.Cfg.ToHost.Name, MarkMask, replyMark)
	r, err := host.NewRule(host.Rule{Family: family(ip.Is6()), Priority: priorityHost - 1, FwMark: replyMark,
		FwMask: replyMark, Table: replyTable})
	Add(l, r, err)
}

// ByHolder recognises the flows that LeaveByHolder builds, which tunnel a Pod's traffic to the node that holds its
// Egress IP. If the object o is such a flow, it returns the Pod's address, the Egress IP and true.
func ByHolder(o datapath.Object) (pod, as netip.Addr, ok bool) {
	if f, isFlow := o.(*of.Flow); isFlow && f.Table() == TableEgressMark {
		for _, a := range f.Actions() {
			switch set, _ := a.(of.SetFieldAction); set.Field {
			case of.TunDst:
				return f.Match().Get(of.IPSrc).Value.Addr4(), set.Value.Addr4(), true
			case of.TunIPv6Dst:
				return f.Match().Get(of.IPv6Src).Value.Addr6(), set.Value.Addr6(), true
			}
		}
	}
	return pod, as, false
}

// EgressMeter adds the meter and the flow that limit the bandwidth of the Egress IP with the given packet mark. The
// rate is in kbit/s, and the burst in kbit.
func (n *Node) EgressMeter(l *List, unit string, mark uint16, rate, burst uint32) {
	m, err := of.NewMeter(of.Meter{ID: meterOf(mark), Burst: burst > 0, Rate: rate, BurstSize: burst})
	Add(l, m, err)
	flow(l, Cookie(CookieEgressIP, unit), TableEgressQoS, 200, terms(regMark.Is(uint64(mark))),
		of.ToMeter(meterOf(mark)), of.Goto(TableL2Forwarding))
}

// markActions returns the actions that send a packet to the host with the given mark, which selects the Egress IP for
// SNAT. On the userspace datapath, the source MAC address carries the mark. The packet continues in TableEgressQoS,
// which applies any bandwidth limit.
func (n *Node) markActions(mark uint16) []of.Action {
	a := []of.Action{regMark.Set(uint64(mark)), regDest.Set(toGateway)}
	if n.MarkInMAC {
		a = append(a, of.EthSrc.SetMAC(MarkMAC(mark)), regMarkInMAC.Set(1))
	} else {
		a = append(a, of.PktMark.Range(0, markBits-1).Set(uint64(mark)))
	}
	return append(a, of.Goto(TableEgressQoS))
}

// matchPod matches the packets of a Pod by their source MAC and IP addresses, which TableClassifier has checked.
//
// The match must not apply to a later Pod, because a flow stays if Open vSwitch refuses to delete it. So it cannot use
// the OpenFlow port number, which a later Pod may get. It cannot use the MAC address alone either, because with SR-IOV
// that address belongs to a device that a later Pod may reuse.
func matchPod(mac of.MAC, pod netip.Addr) []of.Term {
	return terms(of.IPFamily(pod.Is6()), of.EthSrc.IsMAC(mac), of.SrcAddr(pod))
}

// Leaving describes the traffic from one address of a Pod to destinations outside the cluster. Methods such as
// Node.LeaveHere add the flow that decides how this traffic leaves.
type Leaving struct {
	Unit string
	MAC  of.MAC
	Pod  netip.Addr
	// To restricts the traffic to one destination network. The networks of a Pod must be disjoint. The zero Prefix
	// selects all traffic that is in none of them.
	To netip.Prefix
}

func (v Leaving) addFlow(l *List, actions ...of.Action) {
	priority := uint16(200)
	match := matchPod(v.MAC, v.Pod)
	if v.To.IsValid() {
		priority, match = 204, append(match, of.Dst(v.To))
	}
	flow(l, Cookie(CookiePodEgress, v.Unit), TableEgressMark, priority, match, actions...)
}

// LeaveHere adds the flow that makes the Pod traffic v leave the cluster with an Egress IP of this node. The flow sends
// the traffic to the host with the given packet mark, which selects the Egress IP. On the kernel datapath, LeaveHere
// also adds the iptables rules that drop connections with an unknown mark.
func (n *Node) LeaveHere(l *List, v Leaving, mark uint16) {
	if !n.MarkInMAC {
		n.dropUnknownMarks(l, v.Pod.Is6())
	}
	v.addFlow(l, n.markActions(mark)...)
}

// LeaveByHolder adds the flow that tunnels the Pod traffic v to the node that holds the Egress IP ip. The tunnel
// destination is the Egress IP itself, so the agent need not know which node that is. If other nodes have no route to
// the Pod's address, the traffic gets the gateway's address first (see snatUnroutablePod).
func (n *Node) LeaveByHolder(l *List, v Leaving, ip netip.Addr) {
	v.addFlow(l, append(n.toTunnel(ip), of.Goto(TableSNATMark))...)
}

// LeaveAsNode adds the flow that sends the Pod traffic v to the host without an Egress mark. The traffic then leaves
// with the node's address, as for a Pod without an Egress.
func (n *Node) LeaveAsNode(l *List, v Leaving) {
	v.addFlow(l, regDest.Set(toGateway), of.Goto(TableL2Forwarding))
}

// LeaveNowhere adds the flow that drops the Pod traffic v. It is for traffic whose Egress IP is unavailable, and which
// must not leave the cluster with another address.
func (n *Node) LeaveNowhere(l *List, v Leaving) { v.addFlow(l) }

var linkLocal = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}

// StayOnNode adds the flows that exempt Pod traffic from all Egresses if it goes to a link-local address, or to one of
// the given addresses of this node.
func (n *Node) StayOnNode(l *List, unit string, own []netip.Addr) {
	networks := slices.Clone(linkLocal)
	for _, a := range own {
		networks = append(networks, hostPrefix(a))
	}
	for _, p := range networks {
		if v6 := p.Addr().Is6(); slices.Contains(n.Cfg.Families(), v6) {
			flow(l, CookieOf(unit), TableEgressMark, 208, terms(of.IPFamily(v6), regSource.Is(fromPod), of.Dst(p)),
				regDest.Set(toGateway), of.Goto(TableL2Forwarding))
		}
	}
}

// RepliesByEgress adds the flows that apply Egresses to packets of local Pods that conntrack considers replies to a
// connection from the tunnel. They are needed if this node has lost the conntrack entry of an Egress connection, while
// the node with the Egress IP still has its entry. The server's next packet then looks like a new connection from the
// tunnel, and the Pod's packets look like replies.
func (n *Node) RepliesByEgress(l *List, unit string) {
	for _, v6 := range n.Cfg.Families() {
		sources := []uint64{fromTunnel}
		if n.hasShortcuts() { // shortcuts do not write ctSource
			sources = append(sources, 0)
		}
		for _, source := range sources {
			flow(l, CookieOf(unit), TableL3Forwarding, 185, terms(of.IPFamily(v6), of.CTStateText("+rpl+trk"),
				regSource.Is(fromPod), ctSource.Is(source), ctService.Is(0)), of.Goto(TableEgressMark))
		}
	}
}

// PodEgressUnknown adds the flow that drops the traffic that a Pod sends out of the cluster. Use it while the agent
// does not yet know whether an Egress applies to the Pod. With the setting strictEgress, it also adds a flow that marks
// the Pod's connections as StrictSource does. Both flows have a lower priority than the flows that an Egress adds for
// the Pod, which therefore override them.
func (n *Node) PodEgressUnknown(l *List, unit string, mac of.MAC, pod netip.Addr) {
	flow(l, Cookie(CookieSandbox, unit), TableEgressMark, 195, matchPod(mac, pod))
	n.addStrictSourceFlow(l, Cookie(CookieSandbox, unit), 200, mac, pod)
}

// PodEgressNone drops a Pod's traffic to destinations outside the cluster. It calls LeaveNowhere without a destination
// network.
func (n *Node) PodEgressNone(l *List, unit string, mac of.MAC, pod netip.Addr) {
	n.LeaveNowhere(l, Leaving{Unit: unit, MAC: mac, Pod: pod})
}

// MarkMask is the part of the packet mark that identifies an Egress IP.
const (
	MarkMask = config.MaxMarks
	markBits = 13
	// oldMarkMask is the mask of earlier releases. After an upgrade, the agent finds it in their objects.
	oldMarkMask = 0xff
)

// Mark is a packet mark together with the bit mask under which a flow or a host rule matches or sets it.
type Mark struct{ Value, Mask uint16 }

// Matches reports whether the given packet mark equals m.Value in the bits of m.Mask.
func (m Mark) Matches(mark uint16) bool { return mark&m.Mask == m.Value }

// MarkOf returns the packet mark of an Egress IP that the object o sets or matches. It recognises SNAT rules, routing
// policy rules, meters and flows. It returns false if the object has no such mark.
func MarkOf(o datapath.Object) (m Mark, ok bool) {
	switch t := o.(type) {
	case host.IPTables:
		_, m, ok = EgressMarkOf(t)
	case host.Rule:
		return Mark{uint16(t.FwMark), uint16(t.FwMask)}, t.FwMask == MarkMask || t.FwMask == oldMarkMask
	case *of.Meter:
		mark := markOfMeter(t.ID)
		return Mark{mark, MarkMask}, mark != 0
	case *of.Flow:
		for _, a := range t.Actions() {
			if set, isSet := a.(of.SetFieldAction); isSet && set.Field == regMark.Field {
				return Mark{uint16(set.Value.Lo), MarkMask}, true
			}
		}
	}
	return m, ok
}

// meterOf returns the meter ID for the Egress IP with the given mark. The ID equals the mark, except that marks from
// MeterRefuse upwards are shifted by one to skip that ID.
func meterOf(mark uint16) uint32 {
	if mark >= MeterRefuse {
		return uint32(mark) + 1
	}
	return uint32(mark)
}

// markOfMeter is the inverse of meterOf. It returns 0 if the meter does not belong to an Egress IP.
func markOfMeter(id uint32) uint16 {
	switch {
	case id == MeterRefuse || id > MarkMask+1:
		return 0
	case id > MeterRefuse:
		id--
	}
	return uint16(id)
}
