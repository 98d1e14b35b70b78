package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"towtank/sim/host"
	"towtank/sim/packet"
)

// Injected is the outcome of a raw packet that World.Inject sent.
type Injected struct {
	// Left is set if the packet left a switch by any port.
	Left bool
	// Changed lists the neighbour entries that the packet added or changed.
	Changed []string
	Result  Result // what a receiver saw, if one did
}

// Field is one field of a raw packet, named as OVS matches it.
type Field struct{ Name, Value string }

// Inject sends one raw packet from the interface of src, a Pod or an external host. The packet has the given header
// fields. Its other fields get the values that the sender would normally use.
func (w *World) Inject(src *Source, fields []Field) (Injected, error) {
	var out Injected
	if src.NS == nil {
		return out, fmt.Errorf("%s does not run", src.Name)
	}
	sender, err := src.raw()
	if err != nil {
		return out, err
	}
	p, err := RawPacket(sender, fields)
	if err != nil {
		return out, err
	}
	t := w.traffic
	t.lastTraceID++
	p.Trace = t.lastTraceID
	p.Unauthenticated = src.Ext != nil && w.isPodSource(p.Src)
	v6 := p.Src.Is6()
	t.cur = &flight{id: p.Trace, result: &out.Result, from: src, src: src.Addr(v6), dialled: p.Dst, sport: p.SrcPort}
	before := w.neighbours()
	err = src.NS.Transmit(Uplink, p)
	out.Left = t.cur.switched
	t.cur = nil
	after := w.neighbours()
	for _, k := range slices.Sorted(maps.Keys(after)) {
		if before[k] != after[k] {
			out.Changed = append(out.Changed, k+" "+after[k])
		}
	}
	return out, err
}

// neighbours returns the MAC address of each neighbour entry on all nodes, external hosts and Pods. The keys have the
// form "NAME IP DEVICE", where NAME is the machine or Pod that has the entry.
func (w *World) neighbours() map[string]string {
	out := map[string]string{}
	add := func(name string, ns *host.Netns) {
		text, err := ns.Exec("ip neigh show")
		if err != nil {
			w.reportProblem(name + ": " + err.Error())
			return
		}
		for l := range strings.Lines(text) {
			f := strings.Fields(l)
			if i := slices.Index(f, "lladdr"); i >= 0 && i+1 < len(f) && len(f) > 2 {
				out[name+" "+f[0]+" "+f[2]] = f[i+1]
			}
		}
	}
	for _, n := range w.nodeOrder {
		add(n.name, n.ns)
	}
	for _, x := range w.extOrder {
		add(x.name, x.ns)
	}
	for _, s := range kubeletOf(w).Sandboxes() {
		add(s.Pod, s.Net)
	}
	return out
}

// RawSender describes the interface that sends a raw packet. RawPacket takes default values from it.
type RawSender struct {
	MAC packet.MAC
	// Addr and Gateway are invalid if there is none of the family.
	Addr, Gateway func(v6 bool) netip.Addr
	// Neighbour resolves the MAC address of a neighbour.
	Neighbour func(ip netip.Addr) (packet.MAC, bool)
}

// raw returns the RawSender that describes the source's eth0 interface. It returns an error if there is no such
// interface.
func (s *Source) raw() (RawSender, error) {
	l := s.NS.Link(Uplink)
	if l == nil {
		return RawSender{}, fmt.Errorf("%s has no interface %s", s.Name, Uplink)
	}
	return RawSender{
		MAC: l.MAC(), Addr: s.Addr, Gateway: func(v6 bool) netip.Addr { return gatewayOf(s, v6) },
		Neighbour: func(ip netip.Addr) (packet.MAC, bool) {
			if mac, ok := s.NS.Neighbour(Uplink, ip); ok {
				return mac, true
			}
			if ip != gatewayOf(s, ip.Is6()) {
				return packet.MAC{}, false
			}
			s.resolve(ip)
			return s.NS.Neighbour(Uplink, ip)
		},
	}, nil
}

// RawPacket builds a packet with the given header fields. The other fields get the values that the sender src would
// normally use.
func RawPacket(src RawSender, fields []Field) (*packet.Packet, error) {
	v := map[string]string{}
	for _, f := range fields {
		v[f.Name] = f.Value
	}
	has := func(prefix string) bool {
		for k := range v {
			if strings.HasPrefix(k, prefix) {
				return true
			}
		}
		return false
	}
	is := func(name string, number uint8) bool {
		n, err := strconv.ParseUint(v[name], 0, 8)
		return err == nil && uint8(n) == number
	}
	p := &packet.Packet{EthSrc: src.MAC, TTL: 64}
	v6 := has("ipv6_") || has("icmpv6_") || has("nd_") || is("nw_proto", packet.ProtoICMPv6) ||
		!src.Addr(false).IsValid()
	gw := src.Gateway(v6)
	switch {
	case has("arp_") || v["dl_type"] == "0x0806" || v["dl_type"] == "2054":
		p.EthType = packet.EthARP
		p.EthDst = packet.Broadcast
		p.ARPOp = 1 // request
		p.ARPSHA = p.EthSrc
		p.ARPSPA = src.Addr(false)
		p.ARPTPA = gw
	default:
		p.SetIPs(src.Addr(v6), gw)
		p.Proto = packet.ProtoTCP
		p.SrcPort = 50000
		p.DstPort = 8080
		p.TCPFlags = packet.SYN
		if has("udp_") {
			p.Proto = packet.ProtoUDP
		}
		if has("sctp_") {
			p.Proto = packet.ProtoSCTP
		}
		if has("icmp_") || is("nw_proto", packet.ProtoICMP) {
			p.Proto = packet.ProtoICMP
			p.ICMPType = packet.ICMPEchoRequest
		}
		if has("icmpv6_") || has("nd_") || (has("icmp_") && v6) || is("nw_proto", packet.ProtoICMPv6) {
			p.Proto = packet.ProtoICMPv6
			p.ICMPType = packet.ICMPv6EchoRequest
		}
		if has("nd_") {
			p.ICMPType = packet.ICMPv6NeighSolicit
			if has("nd_tll") {
				p.ICMPType = packet.ICMPv6NeighAdvert
			}
			p.TTL = 255
		}
	}
	for _, f := range fields {
		if err := setField(p, f); err != nil {
			return nil, fmt.Errorf("%s=%s: %w", f.Name, f.Value, err)
		}
	}
	if p.Proto != packet.ProtoTCP {
		p.TCPFlags = 0
	}
	if _, given := v["dl_dst"]; !given && p.IsIP() {
		mac, ok := src.Neighbour(p.Dst)
		if !ok {
			mac, ok = src.Neighbour(gw)
		}
		if ok {
			p.EthDst = mac
		}
	}
	return p, nil
}

// gatewayOf returns the IPv4 or IPv6 next hop of src. For a Pod or a node, that is the gateway of the node's Pod
// network. For an external host, it is the address of the node that the host routes through. The result is invalid if
// there is no next hop.
func gatewayOf(src *Source, v6 bool) netip.Addr {
	if src.Node != nil {
		return src.Node.Gateway(v6)
	}
	if src.Ext != nil && src.Ext.nextHop() != nil {
		return src.Ext.nextHop().transport(v6)
	}
	return netip.Addr{}
}

// resolve makes the source look up the MAC address of ip. It triggers the ARP request or neighbour solicitation by
// sending a packet with a TTL of 1.
func (s *Source) resolve(ip netip.Addr) {
	p := &packet.Packet{Proto: packet.ProtoUDP, SrcPort: 1, DstPort: 1, TTL: 1, Payload: "resolve"}
	p.SetIPs(netip.Addr{}, ip)
	_ = s.NS.Send(p) // only the ARP request or neighbour solicitation matters
}

func setField(p *packet.Packet, f Field) error {
	number := func() (uint64, error) { return strconv.ParseUint(f.Value, 0, 32) }
	var err error
	var n uint64
	switch f.Name {
	case "dl_src":
		p.EthSrc, err = packet.ParseMAC(f.Value)
	case "dl_dst":
		p.EthDst, err = packet.ParseMAC(f.Value)
	case "arp_sha":
		p.ARPSHA, err = packet.ParseMAC(f.Value)
	case "arp_tha":
		p.ARPTHA, err = packet.ParseMAC(f.Value)
	case "nd_sll":
		p.NDSLL, err = packet.ParseMAC(f.Value)
	case "nd_tll":
		p.NDTLL, err = packet.ParseMAC(f.Value)
	case "nw_src", "ipv6_src":
		p.Src, err = netip.ParseAddr(f.Value)
	case "nw_dst", "ipv6_dst":
		p.Dst, err = netip.ParseAddr(f.Value)
	case "arp_spa":
		p.ARPSPA, err = netip.ParseAddr(f.Value)
	case "arp_tpa":
		p.ARPTPA, err = netip.ParseAddr(f.Value)
	case "nd_target":
		p.NDTarget, err = netip.ParseAddr(f.Value)
	case "tcp_flags":
		for i, name := range []string{"fin", "syn", "rst", "psh", "ack"} {
			if i == 0 {
				p.TCPFlags = 0
			}
			if slices.Contains(strings.Split(f.Value, "|"), name) {
				p.TCPFlags |= 1 << i
			}
		}
	default:
		if n, err = number(); err != nil {
			return err
		}
		setNumber(p, f.Name, n)
	}
	return err
}

func setNumber(p *packet.Packet, name string, n uint64) {
	switch name {
	case "dl_type":
		p.EthType = uint16(n)
	case "dl_vlan":
		p.VLAN = uint16(n) | 0x1000
	case "dl_vlan_pcp":
		p.VLANPriority = uint8(n)
	case "nw_proto":
		p.Proto = uint8(n)
	case "nw_ttl":
		p.TTL = uint8(n)
	case "nw_tos":
		p.TOS = uint8(n)
	case "tp_src", "tcp_src", "udp_src", "sctp_src":
		p.SrcPort = uint16(n)
	case "tp_dst", "tcp_dst", "udp_dst", "sctp_dst":
		p.DstPort = uint16(n)
	case "icmp_type", "icmpv6_type":
		p.ICMPType = uint8(n)
	case "icmp_code", "icmpv6_code":
		p.ICMPCode = uint8(n)
	case "arp_op":
		p.ARPOp = uint16(n)
	}
}
