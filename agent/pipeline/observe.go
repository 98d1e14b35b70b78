package pipeline

import (
	"cmp"
	"net/netip"

	policy "towtank/agent/internal/rule"
	of "towtank/datapath/openflow"
)

// While a node is observed, the first packet of each connection is copied to the agent. The copy has a meter, and the
// packet itself goes on. These flows only add to the others: each marks the packet and resubmits it to its own table.
//
//	50 SNATMark: note what was dialled ──▶ 51 SNAT ──▶ 60 ──▶ 61 Commit: copy to the agent ──▶ 70 Output
//	                                    40, 41 ──────────┘
//
// A packet is the first of its connection if ct_mark does not name a source yet. So a repeated SYN is not copied, and
// neither is a stream of datagrams that get no reply. With direct server return, the endpoint's node makes the copy.

// The limits of the copies. A copy costs nearly as much CPU as its connection (docs/reference/benchmarks.md), and the
// default rate keeps that below a tenth of a slow core. All packet-ins share a queue of 1,024 in ovs-vswitchd, so a
// burst has to leave room there for the packets that the agent must answer.
const (
	observedPerSecond = 200
	observedBurst     = 750
)

// headerBytes is enough of a frame for Ethernet, IP with options, and the beginning of TCP.
const headerBytes = 128

// Observe adds the flows and the meter that copy new connections to the agent.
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
		// After the SNAT zone, the fields of conntrack show neither what was dialled nor that the packet is the first.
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

// ObservedRule is PolicyRule on a node that is observed: a rule that allows leaves its identifier for the report.
func (n *Node) ObservedRule(l *List, c uint64, p policy.Place, id uint32) {
	if p.Verdict != policy.Allow {
		n.PolicyRule(l, c, p, id)
		return
	}
	flow(l, c, tableOf(p.Direction, p.Tier), priorityOf(p), terms(of.ConjID.Is(uint64(id))),
		regAllowedBy.Set(uint64(id)), allowAction(p.Direction))
}

// Report is a packet-in about a new connection.
type Report struct {
	// Copied is set for a packet that is forwarded, Denied if policies deny it, and Refused if its Service has no
	// endpoint. With audit, both Copied and Denied are set.
	Copied, Denied, Refused bool
	// Opens is unset for a packet that no client begins a connection with, such as a late FIN or an ICMP error.
	Opens bool
	Proto uint8
	// Sequence is the sequence number of a SYN.
	Sequence uint32
	// Client is the source before this node translated it. Of an echo request, the port is the identifier.
	Client netip.AddrPort
	// Masqueraded is the source that the next node sees, if this node has replaced the client's.
	Masqueraded netip.AddrPort
	// Dialled is the destination with which the packet entered the bridge. Server is invalid if it was refused.
	Dialled, Server netip.AddrPort
	// Group is the group of the Service port that was dialled, or 0.
	Group uint32
	// Direction and DeniedBy are as in a policy.Drop. AllowedBy is the last rule that allowed the connection, or 0.
	Direction           policy.Direction
	DeniedBy, AllowedBy uint32
	// Mark is the mark of an Egress IP of this node, or 0. Tunnel is where the packet is tunnelled to, if it is.
	Mark   uint16
	Tunnel netip.Addr

	fromGateway bool
	packetMark  uint32
}

// Drop returns the connection as policies have seen it.
func (r *Report) Drop() policy.Drop {
	return policy.Drop{Direction: r.Direction, By: r.DeniedBy, From: r.Client.Addr(), To: r.Server.Addr(),
		Proto: r.Proto, Port: r.Server.Port()}
}

// IsOwn reports whether a process of the node has sent the packet, which policies always allow. It is what
// ownConnections matches.
func (n *Node) IsOwn(r *Report) bool {
	gw, _ := n.Cfg.Gateway(r.Client.Addr().Is6())
	return r.fromGateway && r.Client.Addr() == gw && r.packetMark&n.nodeMark() == n.nodeMark()
}

// IsCopy reports whether a packet-in with this userdata is the copy of an allowed connection.
func IsCopy(userdata []byte) bool { return len(userdata) > 0 && userdata[0] == userdataObserved }

// Reported returns the connection that a packet-in is about, or false if it is about none.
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
		return r, true // it counts as received even if it cannot be read
	case userdataDenied:
		drop, _ := Denied(in)
		r.Denied, r.Server = true, netip.AddrPortFrom(drop.To, drop.Port)
		return r, ok && readBits(in, regAudited) == 0 // otherwise a copy follows
	case UserdataRefuse:
		r.Refused = true
		return r, ok && !h.fragment // the agent sends a fragment again
	}
	return r, false
}

// readCopy reads what only the copy of a forwarded packet has.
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
	r.Client, r.Dialled, r.Server = netip.AddrPortFrom(client, clientPort), netip.AddrPortFrom(dialled, port), h.dst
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

// readDestination returns the address in regDestination.
func readDestination(in *of.PacketIn, v6 bool) netip.Addr {
	if !v6 {
		return in.Get(regEndpoint4.Field).Addr4()
	}
	reg := func(n int) uint64 { return in.Get(of.Reg(n)).Lo }
	return of.Value{Hi: reg(12)<<32 | reg(13), Lo: reg(14)<<32 | reg(15)}.Addr6()
}

// IsVirtual reports whether an address stands for another one between the host and the bridge.
func IsVirtual(a netip.Addr) bool { return virtualNet(a.Is6()).Contains(a) }

// ReportMeters returns the meters of the reports of denied and of refused connections.
func ReportMeters() []uint32 {
	ids := []uint32{meterDenied, MeterRefuse}
	for i := range uint32(metersForPods) {
		ids = append(ids, meterPods+i)
	}
	return ids
}
