package pipeline

import (
	"cmp"
	"net/netip"

	policy "towtank/agent/policies/rule"
	of "towtank/datapath/openflow"
)

// While a node is observed, the first packet of each connection is copied to the agent. A meter limits the copies, and
// does not affect the packet itself. These flows do not replace any others: each marks the packet and resubmits it to
// the same table.
//
//	50 SNATMark: note what was dialled ──▶ 51 SNAT ──▶ 60 ──▶ 61 Commit: copy to the agent ──▶ 70 Output
//	                                    40, 41 ──────────┘
//
// A packet is the first of its connection if ctSource is not set yet. So a repeated SYN is not copied, and neither is a
// stream of datagrams that get no reply. With direct server return, the endpoint's node makes the copy.

// The default rate and the burst size of the meter that limits how many new connections are reported to the agent (see
// Observe). Copying a connection's first packet costs nearly as much CPU as the connection itself
// (docs/reference/benchmarks.md). At the default rate, the copies take less than a tenth of a slow core. All packet-ins
// share a queue of 1,024 entries in ovs-vswitchd, so the burst leaves room there for the packets that the agent must
// answer.
const (
	observedPerSecond = 200
	observedBurst     = 750
)

// headerBytes is how many bytes of a connection's first frame are copied to the agent. That is enough for the Ethernet
// header, an IP header with options, and the beginning of the TCP header.
const headerBytes = 128

// Observe adds the flows and the meter that copy the first packet of each connection to the agent. It also disables the
// fast paths (see Shortcuts). If audit is set, the copies show whether policies would have dropped the connection.
func (n *Node) Observe(l *List, c uint64, audit bool) {
	rate := uint32(cmp.Or(n.Cfg.RecordsPerSecond, observedPerSecond))
	m, err := of.NewMeter(of.Meter{ID: MeterObserved, PktPS: true, Burst: true, Rate: rate, BurstSize: observedBurst})
	Add(l, m, err)
	n.noShortcutFor(l, c)
	n.ClientMarks(l)
	report := []of.Action{
		of.Controller{MaxLen: headerBytes, Userdata: []byte{userdataObserved}, MeterID: MeterObserved},
		regReported.Set(1), of.Resubmit(TableCommit),
	}
	for _, v6 := range n.Cfg.Families() {
		first := func(more ...of.Term) []of.Term {
			return append(terms(of.IPFamily(v6), of.CTStateText("+new+trk"), ctSource.Is(0)), more...)
		}
		// After the SNAT zone, the conntrack fields show neither the original destination nor that the packet is the
		// first.
		dialled := of.CTNwDst
		if v6 {
			dialled = of.CTIPv6Dst
		}
		flow(l, c, TableSNATMark, 251, first(regFirst.Is(0), ctService.Is(1)),
			of.Move(dialled.All(), regDestination(v6).All()), of.Move(of.CTTpDst.All(), regPort),
			regFirst.Set(1), of.Resubmit(TableSNATMark))
		flow(l, c, TableSNATMark, 250, first(regFirst.Is(0)), regFirst.Set(1), of.Resubmit(TableSNATMark))
		flow(l, c, TableCommit, 250, first(regReported.Is(0), ctSNAT.Is(0)), report...)
	}
	flow(l, c, TableCommit, 251, terms(regFirst.Is(1), regReported.Is(0)), report...)
	if audit {
		flow(l, c, tablePolicyDenied, 250, terms(regAudited.Is(0)), regAudited.Set(1), of.Resubmit(tablePolicyDenied))
	}
}

// ObservedRule is used instead of PolicyRule while the node records its connections. It adds the flow that applies a
// policy rule's verdict. For an Allow rule, the flow also saves the rule's ID in a register, for Report.AllowedBy.
func (n *Node) ObservedRule(l *List, c uint64, p policy.Place, id uint32) {
	if p.Verdict != policy.Allow {
		n.PolicyRule(l, c, p, id)
		return
	}
	flow(l, c, tableOf(p.Direction, p.Tier), priorityOf(p), terms(of.ConjID.Is(uint64(id))),
		regAllowedBy.Set(uint64(id)), allowAction(p.Direction))
}

// Report describes a new connection, as parsed from a packet-in.
type Report struct {
	// Copied is set for a packet that is forwarded, Denied if policies deny it, and Refused if its Service has no
	// endpoint. With audit, both Copied and Denied are set.
	Copied, Denied, Refused bool
	// Opens is false for a packet that cannot open a connection, such as a late FIN or an ICMP error.
	Opens bool
	Proto uint8
	// Sequence is the sequence number of a SYN.
	Sequence uint32
	// Client is the source before this node translated it. For an ICMP echo request, the port is the identifier.
	Client netip.AddrPort
	// Masqueraded is the source that the next node sees, if this node has replaced the client's.
	Masqueraded netip.AddrPort
	// Dialled is the destination with which the packet entered the bridge. Server is the destination after DNAT, and is
	// invalid if the connection was refused.
	Dialled, Server netip.AddrPort
	// Group is the OpenFlow group from which a Service endpoint was picked, or 0.
	Group uint32
	// Direction and DeniedBy are as in a policy.Drop. AllowedBy is the last rule that allowed the connection, or 0.
	Direction           policy.Direction
	DeniedBy, AllowedBy uint32
	// Mark is the mark of an Egress IP of this node, or 0. Tunnel is the tunnel destination, if the packet is
	// tunnelled.
	Mark   uint16
	Tunnel netip.Addr

	fromGateway bool
	packetMark  uint32
}

// Drop converts the report to a policy.Drop, which describes a denied connection. The destination is the address and
// port after DNAT, because policies check those.
func (r *Report) Drop() policy.Drop {
	return policy.Drop{Direction: r.Direction, By: r.DeniedBy, From: r.Client.Addr(), To: r.Server.Addr(),
		Proto: r.Proto, Port: r.Server.Port()}
}

// IsOwn reports whether a process of the node itself has sent the packet in the report r. Policies always allow such
// packets. The test corresponds to the flow match of matchNodeTraffic.
func (n *Node) IsOwn(r *Report) bool {
	gw, _ := n.Cfg.Gateway(r.Client.Addr().Is6())
	return r.fromGateway && r.Client.Addr() == gw && r.packetMark&n.nodeMark() == n.nodeMark()
}

// IsCopy reports whether a packet-in with this userdata is the copy of a forwarded packet, sent by the flows of
// Observe.
func IsCopy(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataObserved }

// Reported parses a packet-in about an allowed, denied or refused connection. It returns false in these cases:
//
//   - The packet-in is of another kind.
//   - The headers of a denied or refused packet cannot be parsed.
//   - The packet was denied in audit mode while the flows of Observe are installed. These flows report the same packet
//     in another packet-in.
//   - The packet found no Service endpoint, but is a fragment. The agent re-injects it instead of refusing it.
func Reported(in *of.PacketIn) (r Report, ok bool) {
	if len(in.Userdata) == 0 {
		return r, false
	}
	h, ok := readHeaders(in.Packet)
	r = Report{
		Opens: h.opens, Proto: h.proto, Sequence: h.sequence, Client: h.src, Dialled: h.dst,
		Group: uint32(readBits(in, regService)), Direction: policy.Direction(readBits(in, regDirection)),
		DeniedBy: uint32(readBits(in, regDeniedBy)), fromGateway: readBits(in, regSource) == fromGateway,
		packetMark: uint32(in.Get(of.PktMark).Lo),
	}
	switch in.Userdata[0] {
	case userdataObserved:
		r.Copied = true
		if ok {
			r.readCopy(in, h)
		}
		return r, true // a copy counts as received even if it cannot be parsed
	case userdataDenied:
		drop, _ := Denied(in)
		r.Denied, r.Server = true, netip.AddrPortFrom(drop.To, drop.Port)
		return r, ok && readBits(in, regAudited) == 0 // in audit mode, a copy follows
	case UserdataRefuse:
		r.Refused = true
		return r, ok && !h.fragment // the agent re-injects a fragment
	}
	return r, false
}

// readCopy fills in the report from a packet-in that the flows of Observe have sent, with the parsed headers h. It sets
// the addresses before and after NAT, the policies' verdict, the Egress mark and the tunnel destination.
func (r *Report) readCopy(in *of.PacketIn, h headers) {
	v6 := h.src.Addr().Is6()
	client := in.Get(of.CTNwSrc).Addr4()
	dialled := in.Get(of.CTNwDst).Addr4()
	if v6 {
		client, dialled = in.Get(of.CTIPv6Src).Addr6(), in.Get(of.CTIPv6Dst).Addr6()
	}
	clientPort, port := uint16(in.Get(of.CTTpSrc).Lo), uint16(in.Get(of.CTTpDst).Lo)
	if r.Group != 0 && readBits(in, regFirst) == 1 {
		dialled, port = readDestination(in, v6), uint16(readBits(in, regPort))
	}
	// Conntrack has the type and code of ICMP in place of ports. In userspace it may ignore the ports of SCTP.
	if policy.ProtocolName(h.proto) == "" || port == 0 {
		clientPort, port = h.src.Port(), h.dst.Port()
	}
	if client.IsUnspecified() { // conntrack does not show the tuple of protocol 0
		client, dialled = h.src.Addr(), h.dst.Addr()
	}
	r.Client = netip.AddrPortFrom(client, clientPort)
	r.Dialled = netip.AddrPortFrom(dialled, port)
	r.Server = h.dst
	r.Denied, r.AllowedBy = readBits(in, regAudited) == 1, uint32(readBits(in, regAllowedBy))
	r.Mark = uint16(readBits(in, regMark))
	if readBits(in, regDest) != toTunnel {
		return
	}
	r.Tunnel = in.Get(of.TunDst).Addr4()
	if r.Tunnel.IsUnspecified() {
		r.Tunnel = in.Get(of.TunIPv6Dst).Addr6()
	}
	if h.src != r.Client {
		r.Masqueraded = h.src
	}
}

func readBits(in *of.PacketIn, r of.Range) uint64 {
	return in.Get(r.Field).Shr(uint(r.Lo)).And(of.Ones(uint(r.Hi - r.Lo + 1))).Lo
}

// readDestination returns the IP address in the packet-in's register for the Service endpoint (see regDestination).
func readDestination(in *of.PacketIn, v6 bool) netip.Addr {
	if !v6 {
		return in.Get(regEndpoint4.Field).Addr4()
	}
	reg := func(n int) uint64 { return in.Get(of.Reg(n)).Lo }
	return of.Value{Hi: reg(12)<<32 | reg(13), Lo: reg(14)<<32 | reg(15)}.Addr6()
}

// IsVirtual reports whether the given address is in the network of virtual addresses that are used between the host and
// the bridge, such as ServiceVIP.
func IsVirtual(a netip.Addr) bool {
	return virtualNet(a.Is6()).Contains(a) || VirtualReserved.Contains(a)
}

// ReportMeters returns the IDs of the meters that limit the packet-ins for denied and for refused connections.
func ReportMeters() []uint32 {
	ids := []uint32{meterDenied, MeterRefuse}
	for i := range uint32(metersForPods) {
		ids = append(ids, meterPods+i)
	}
	return ids
}
