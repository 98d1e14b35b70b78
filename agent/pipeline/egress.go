package pipeline

import (
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/datapath"
	"towtank/datapath/host"
	of "towtank/datapath/openflow"
)

// EgressIP adds the flows of an Egress IP that this node holds: what arrives by tunnel for it gets
// its mark.
func (n *Node) EgressIP(l *List, unit string, ip netip.Addr, mark uint16) {
	if !n.Cfg.HasTunnel() {
		return
	}
	c := Cookie(CookieEgressIP, unit)
	tunnelled := terms(of.IPFamily(ip.Is6()), tunDst(ip).IsAddr(ip), regSource.Is(fromTunnel))
	flow(l, c, TableEgressMark, 200, tunnelled, n.markActions(mark)...)
	if n.Cfg.Traffic == config.Hybrid {
		n.repliesByTunnel(l, ip)
		// Agents up to 0.4.0 route the replies past the bridge, so it may have seen only one side of an open
		// connection.
		flow(l, c, TableState, 210, append(tunnelled, of.CTStateText("+inv+trk")), of.Goto(TableL3Forwarding))
	}
}

// In hybrid mode, the replies to an Egress IP go back to the Pod by the tunnel, although the host has a direct route.
// The host of the Pod's node would otherwise see only one side of the connection. It would take that for a new
// connection, which clashes with its own entry if it holds the address before or afterwards. The mark and the table are
// those of encryption, which hybrid mode does not have.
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

// ByHolder reads the addresses of the Pod and the Egress from a flow of LeaveByHolder.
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

// EgressMeter adds the rate limit of an Egress IP; rate in kbit/s, burst in kbit.
func (n *Node) EgressMeter(l *List, unit string, mark uint16, rate, burst uint32) {
	m, err := of.NewMeter(of.Meter{ID: meterOf(mark), Burst: burst > 0, Rate: rate, BurstSize: burst})
	Add(l, m, err)
	flow(l, Cookie(CookieEgressIP, unit), TableEgressQoS, 200, terms(regMark.Is(uint64(mark))),
		of.ToMeter(meterOf(mark)), of.Goto(TableL2Forwarding))
}

// markActions returns the actions that send a packet to the host with a mark.
func (n *Node) markActions(mark uint16) []of.Action {
	a := []of.Action{regMark.Set(uint64(mark)), regDest.Set(toGateway)}
	if n.MarkInMAC {
		a = append(a, of.EthSrc.SetMAC(MarkMAC(mark)), regMarkInMAC.Set(1))
	} else {
		a = append(a, of.PktMark.Range(0, markBits-1).Set(uint64(mark)))
	}
	return append(a, of.Goto(TableEgressQoS))
}

// matchPod matches what a Pod sends, by its MAC and IP addresses, which the Classifier has checked. The number
// of its port is no good for that: if Open vSwitch refuses to delete a Pod's flow, the next Pod may have the number.
// With SR-IOV it may have the same MAC address, too, which is the device's.
func matchPod(mac of.MAC, pod netip.Addr) []of.Term {
	return terms(of.IPFamily(pod.Is6()), of.EthSrc.IsMAC(mac), of.SrcAddr(pod))
}

// Leaving is the traffic from one address of a Pod to the outside.
type Leaving struct {
	Unit string
	MAC  of.MAC
	Pod  netip.Addr
	// To limits it to a network. The networks of a Pod must be disjoint. The zero Prefix stands for all other traffic.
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

// LeaveHere has the traffic leave from this node with the mark of its Egress IP.
func (n *Node) LeaveHere(l *List, v Leaving, mark uint16) {
	if !n.MarkInMAC {
		n.dropUnknownMarks(l, v.Pod.Is6())
	}
	v.addFlow(l, n.markActions(mark)...)
}

// LeaveByHolder has the traffic leave from the node that holds its Egress IP. The outer destination is the Egress IP
// itself, so that it need not be known which node that is. If the other nodes do not know the Pod's address, it leaves
// with the gateway's, as towards their Pods: see fromAlone.
func (n *Node) LeaveByHolder(l *List, v Leaving, ip netip.Addr) {
	v.addFlow(l, append(n.toTunnel(ip), of.Goto(TableSNATMark))...)
}

// LeaveAsNode has the traffic leave as that of a Pod without an Egress.
func (n *Node) LeaveAsNode(l *List, v Leaving) {
	v.addFlow(l, regDest.Set(toGateway), of.Goto(TableL2Forwarding))
}

// LeaveNowhere drops the traffic: its Egress IP cannot be used now, and it must not leave with another address.
func (n *Node) LeaveNowhere(l *List, v Leaving) { v.addFlow(l) }

var linkLocal = []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}

// StayOnNode exempts link-local addresses, and some addresses of this node, from all Egresses.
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

// RepliesByEgress applies Egresses to a connection that this node has forgotten and the holder has not. The server's
// next packet looks like a new connection from the tunnel, and the Pod's packets like replies to it.
func (n *Node) RepliesByEgress(l *List, unit string) {
	for _, v6 := range n.Cfg.Families() {
		sources := []uint64{fromTunnel}
		if n.hasShortcuts() { // they do not write the source
			sources = append(sources, 0)
		}
		for _, source := range sources {
			flow(l, CookieOf(unit), TableL3Forwarding, 185, terms(of.IPFamily(v6), of.CTStateText("+rpl+trk"),
				regSource.Is(fromPod), ctSource.Is(source), ctService.Is(0)), of.Goto(TableEgressMark))
		}
	}
}

// PodEgressLocal is LeaveHere for all destinations.
func (n *Node) PodEgressLocal(l *List, unit string, mac of.MAC, pod netip.Addr, mark uint16) {
	n.LeaveHere(l, Leaving{Unit: unit, MAC: mac, Pod: pod}, mark)
}

// PodEgressRemote is LeaveByHolder for all destinations.
func (n *Node) PodEgressRemote(l *List, unit string, mac of.MAC, pod, ip netip.Addr) {
	n.LeaveByHolder(l, Leaving{Unit: unit, MAC: mac, Pod: pod}, ip)
}

// PodEgressUnknown drops what leaves the cluster until the Pod's Egress is known. It gives way to what the
// Egress then says.
func (n *Node) PodEgressUnknown(l *List, unit string, mac of.MAC, pod netip.Addr) {
	flow(l, Cookie(CookieSandbox, unit), TableEgressMark, 195, matchPod(mac, pod))
	n.addStrictSourceFlow(l, Cookie(CookieSandbox, unit), 200, mac, pod)
}

// PodEgressNone is LeaveNowhere for all destinations.
func (n *Node) PodEgressNone(l *List, unit string, mac of.MAC, pod netip.Addr) {
	n.LeaveNowhere(l, Leaving{Unit: unit, MAC: mac, Pod: pod})
}

// MarkMask is the part of the packet mark that names an Egress IP.
const (
	MarkMask = config.MaxMarks
	markBits = 13
	// oldMarkMask is what it was: an updated agent meets it in what the one before it made.
	oldMarkMask = 0xff
)

// Mark is a mark as an object matches or sets it.
type Mark struct{ Value, Mask uint16 }

// Matches reports whether an object with the mark takes another one for its own.
func (m Mark) Matches(mark uint16) bool { return mark&m.Mask == m.Value }

// MarkOf returns the mark of an Egress IP that an object sets or acts on.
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

// meterOf returns the id of the meter of an Egress IP: its mark, but for the one id that another meter has.
func meterOf(mark uint16) uint32 {
	if mark >= MeterRefuse {
		return uint32(mark) + 1
	}
	return uint32(mark)
}

// markOfMeter is the inverse of meterOf; 0 if the meter is not one of an Egress IP.
func markOfMeter(id uint32) uint16 {
	switch {
	case id == MeterRefuse || id > MarkMask+1:
		return 0
	case id > MeterRefuse:
		id--
	}
	return uint16(id)
}
